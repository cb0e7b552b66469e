package netclient

import (
	"fmt"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/kgocompat"
)

// warnAboutUnusedHooks logs a warning for each hook that this module never calls. The caller
// passes only hooks that implement no kgo interface, so nothing else calls them either.
func warnAboutUnusedHooks(log kgo.Logger, hooks []kgo.Hook) {
	for _, h := range hooks {
		if !isModuleHook(h) {
			log.Log(kgo.LogLevelWarn, "a hook implements no hook interface and is never called; check its method signatures, and pass a pointer if they have pointer receivers",
				"hook", fmt.Sprintf("%T", h))
		}
	}
}

// isModuleHook reports whether h implements a hook interface of this module.
func isModuleHook(h kgo.Hook) bool {
	switch h.(type) {
	case HookRetry, HookCoordinatorChange:
		return true
	}
	return kgocompat.HasHookMethods(h)
}
