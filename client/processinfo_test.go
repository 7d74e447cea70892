package client

import (
	"runtime/debug"
	"testing"
)

// What people read at the broker names a release, or says that there is none.
func TestVersionOfTheModule(t *testing.T) {
	for name, x := range map[string]struct {
		module debug.Module
		want   string
	}{
		"release":               {debug.Module{Path: modulePath, Version: "v1.4.0"}, "v1.4.0"},
		"this repository":       {debug.Module{Path: modulePath, Version: "(devel)"}, "devel"},
		"replaced by directory": {debug.Module{Path: modulePath, Version: "v0.0.0-00010101000000-000000000000", Replace: &debug.Module{Path: "../leasemq"}}, "devel"},
		"replaced by a fork":    {debug.Module{Path: modulePath, Version: "v1.4.0", Replace: &debug.Module{Path: "example.com/fork", Version: "v1.4.1"}}, "v1.4.1"},
	} {
		if got := versionIn(&debug.BuildInfo{Deps: []*debug.Module{{Path: "example.com/other", Version: "v9.0.0"}, &x.module}}); got != x.want {
			t.Errorf("%s: %s, not %s", name, got, x.want)
		}
	}
}
