package txnsession

import (
	"github.com/ktxn/ktxn/internal/link"
)

// netclient warns about a hook that implements no registered interface.
func init() {
	link.RegisterHook[HookCommit]()
	link.RegisterHook[HookHeartbeatMiss]()
	link.RegisterHook[HookPool]()
	link.RegisterHook[HookSessionChange]()
	link.RegisterHook[HookStateChange]()
	link.RegisterHook[HookTxnEnd]()
}
