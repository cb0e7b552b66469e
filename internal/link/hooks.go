package link

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"
)

// hookChecks has a function for each hook interface of the packages in the program.
var hookChecks []func(kgo.Hook) bool

// RegisterHook makes IsHook recognize the interface H. Call it from an init function.
func RegisterHook[H kgo.Hook]() {
	hookChecks = append(hookChecks, func(h kgo.Hook) bool {
		_, ok := h.(H)
		return ok
	})
}

// IsHook reports whether h implements a hook interface of this module.
func IsHook(h kgo.Hook) bool {
	return slices.ContainsFunc(hookChecks, func(implements func(kgo.Hook) bool) bool { return implements(h) })
}
