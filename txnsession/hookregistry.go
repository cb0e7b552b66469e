package txnsession

import "github.com/ktxn/ktxn/internal/link"

// netclient warns about a hook that implements no registered interface.
func init() {
	link.RegisterHook[HookHeartbeatMiss]()
	link.RegisterHook[HookStateChange]()
	link.RegisterHook[HookTxnEnd]()
}
