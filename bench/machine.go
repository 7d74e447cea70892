package bench

import (
	"cmp"
	"runtime"
	"runtime/debug"
)

// Machine describes the machine on which a report was measured. Fields that the system does not report are empty.
type Machine struct {
	CPU         string `json:"cpu"`
	Cores       int    `json:"cores"`
	MemoryBytes uint64 `json:"memory_bytes"`
	OS          string `json:"os"`
	Kernel      string `json:"kernel"`
	Filesystem  string `json:"filesystem"` // the file system of the temporary directories
	Go          string `json:"go"`
	Commit      string `json:"commit"`
	Version     string `json:"version"` // the version of leasemq
}

// commit overrides the commit in the build information. Set it with -ldflags '-X
// github.com/leasemq/leasemq/bench.commit=...'.
var commit string

// thisMachine describes this machine. dir is the parent of the temporary directories.
func thisMachine(dir, version string) Machine {
	m := Machine{
		Cores: runtime.NumCPU(), OS: runtime.GOOS + "/" + runtime.GOARCH, Go: runtime.Version(), Version: version,
	}
	if info, ok := debug.ReadBuildInfo(); ok {
		for _, s := range info.Settings {
			switch {
			case s.Key == "vcs.revision":
				m.Commit = s.Value + m.Commit
			case s.Key == "vcs.modified" && s.Value == "true":
				m.Commit += "+changes"
			}
		}
	}
	m.Commit = cmp.Or(commit, m.Commit)
	m.look(dir)
	return m
}

// isInMemory reports whether the temporary directories have no disk behind them.
func (m *Machine) isInMemory() bool { return m.Filesystem == "tmpfs" || m.Filesystem == "ramfs" }
