package metrics

import (
	"runtime/debug"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestVersionIsThatOfTheLibrary(t *testing.T) {
	service := func(replace *debug.Module) *debug.BuildInfo {
		return &debug.BuildInfo{Main: debug.Module{Path: "example.com/billing", Version: "v9.0.0"}, Deps: []*debug.Module{
			{Path: modulePath + "/plugin/ktxnprom", Version: "v8.0.0"}, {Path: modulePath, Version: "v1.2.3", Replace: replace},
		}}
	}
	for want, info := range map[string]*debug.BuildInfo{
		"v1.2.3":  service(nil),
		"v1.2.4":  service(&debug.Module{Path: "example.com/fork", Version: "v1.2.4"}),
		"(devel)": service(&debug.Module{Path: "../ktxn"}),
		"v1.0.0":  {Main: debug.Module{Path: modulePath, Version: "v1.0.0"}},
		"unknown": nil,
	} {
		require.Equal(t, want, versionIn(info))
	}
}
