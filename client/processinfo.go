package client

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime/debug"
	"sync"
)

const modulePath = "github.com/leasemq/leasemq"

// processInfo tells people at the broker which process it is, so that they find a worker that is stuck.
var processInfo = sync.OnceValue(func() string {
	host, err := os.Hostname()
	if err != nil {
		host = "unknown host"
	}
	program := "unknown program"
	if len(os.Args) > 0 {
		program = filepath.Base(os.Args[0])
	}
	return fmt.Sprintf("%s at %s, process %d, leasemq-go %s", program, host, os.Getpid(), moduleVersion())
})

// moduleVersion is the version of this package, as the program was built with it.
func moduleVersion() string {
	if info, ok := debug.ReadBuildInfo(); ok {
		return versionIn(info)
	}
	return "devel"
}

func versionIn(info *debug.BuildInfo) string {
	for _, m := range append(info.Deps, &info.Main) {
		if m.Path != modulePath {
			continue
		}
		if m.Replace != nil { // a directory has no version
			m = m.Replace
		}
		if m.Version != "" && m.Version != "(devel)" {
			return m.Version
		}
	}
	return "devel"
}
