// Package cpusteal measures the CPU time that the host of a virtual machine withholds from it.
package cpusteal

import (
	"fmt"
	"os"
	"time"
)

// Sample holds the machine's CPU counters at one moment, in clock ticks summed over all cores.
type Sample struct{ stolen, used, total uint64 }

// Now returns the current counters. It returns the zero Sample on a system without /proc/stat.
func Now() Sample {
	stat, _ := os.ReadFile("/proc/stat")
	return parse(string(stat))
}

// parse reads the first line of /proc/stat. It omits the guest times, which the user times already include.
func parse(stat string) Sample {
	var user, nice, system, idle, ioWait, irq, softIRQ, stolen uint64
	_, err := fmt.Sscanf(stat, "cpu %d %d %d %d %d %d %d %d",
		&user, &nice, &system, &idle, &ioWait, &irq, &softIRQ, &stolen)
	if err != nil {
		return Sample{}
	}
	return Sample{stolen, user + nice + system, user + nice + system + idle + ioWait + irq + softIRQ + stolen}
}

// PercentSince returns the stolen share of all CPU time since an earlier sample, from 0 to 100. Idle time is part of
// the total, as in top(1). ok is false if the system has no counters, or if they have not advanced.
func (s Sample) PercentSince(earlier Sample) (percent float64, ok bool) {
	if earlier.total == 0 || s.total <= earlier.total || s.stolen < earlier.stolen {
		return 0, false
	}
	return 100 * float64(s.stolen-earlier.stolen) / float64(s.total-earlier.total), true
}

// tick is the unit of /proc/stat on every platform that Go supports.
const tick = 10 * time.Millisecond

// OthersPercentSince is like PercentSince, for the share that processes have used beyond the CPU time own.
func (s Sample) OthersPercentSince(earlier Sample, own time.Duration) (percent float64, ok bool) {
	if earlier.total == 0 || s.total <= earlier.total || s.used < earlier.used {
		return 0, false
	}
	return 100 * max(float64(s.used-earlier.used)-float64(own/tick), 0) / float64(s.total-earlier.total), true
}

// ReportTo adds the stolen share since the sample, if it is known, to the result of a testing.B.
func (s Sample) ReportTo(b interface{ ReportMetric(float64, string) }) {
	if percent, ok := Now().PercentSince(s); ok {
		b.ReportMetric(percent, "%cpu-stolen")
	}
}
