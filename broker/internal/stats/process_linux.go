package stats

import (
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/KimMachineGun/automemlimit/memlimit"
	"golang.org/x/sys/unix"
)

// processUse returns the CPU time and the resident anonymous memory, in bytes, of this process.
func processUse() (cpu time.Duration, rssAnon uint64) {
	var u unix.Rusage
	if unix.Getrusage(unix.RUSAGE_SELF, &u) == nil {
		cpu = time.Duration(u.Utime.Nano() + u.Stime.Nano())
	}
	status, err := os.ReadFile("/proc/self/status")
	if err != nil {
		return cpu, 0
	}
	if _, rest, ok := strings.Cut(string(status), "\nRssAnon:"); ok {
		var kb uint64
		if _, err := fmt.Sscan(rest, &kb); err == nil {
			rssAnon = kb << 10
		}
	}
	return cpu, rssAnon
}

// maxMemoryBytes returns the hard memory limit of the container or the memory of the machine, or 0 if it is unknown.
// It reads the limit only once, because that parses the mount table, and many parts of a starting broker need it.
var maxMemoryBytes = sync.OnceValue(func() uint64 {
	var s unix.Sysinfo_t
	if unix.Sysinfo(&s) != nil {
		return 0
	}
	usable := uint64(s.Totalram) * uint64(s.Unit)
	if limit, err := memlimit.FromCgroup(); err == nil {
		return min(limit, usable)
	}
	return usable // there is no hard limit, or none that can be read
})
