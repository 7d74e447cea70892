package bench

import (
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/leasemq/leasemq/internal/system/cpusteal"
)

// A warning says why the numbers of a run may mislead. It is not a goal, so it does not change the exit code.
const (
	// keptUpShare is the share of the offered load that a run must reach.
	keptUpShare      = 0.9
	maxStolenPercent = 10
	// maxOthersPercent leaves room for the kernel's threads that write the broker's files.
	maxOthersPercent = 25
	// minCPUPeriod is the shortest period for which the kernel's CPU counters are precise enough.
	minCPUPeriod = time.Second
)

// pacedLanes are the lanes that should reach Settings.Rate.
var pacedLanes = []string{"send", "send_to_handler"}

// noteDoubt adds a note that explains why the result cannot be trusted, and a warning that points to it.
func (run *Run) noteDoubt(format string, args ...any) {
	run.Note(format, args...)
	run.isDoubtful = true
}

func (run *Run) warnings() (list []string) {
	warn := func(format string, args ...any) { list = append(list, fmt.Sprintf(format, args...)) }
	for _, l := range run.report.Lanes {
		rate, needed := run.paceOf(&l.Rate)
		if slices.Contains(pacedLanes, l.Name) && rate < needed {
			warn("The run fell behind: the row %q reached %.0f of the %d messages/s that were offered, so its latency "+
				"grows with the length of the run.", l.Name, rate, run.Rate)
			break
		}
	}
	if sent, left := run.report.Counters["sent"], run.report.Counters["left"]; float64(left) > (1-keptUpShare)*float64(sent) {
		warn("The consumers fell behind: %d of %d messages were still unacked at the end.", left, sent)
	}
	if stolen, _ := run.report.extra[stolenKey].(float64); stolen > maxStolenPercent {
		warn("The host of this virtual machine took %.0f%% of the CPU time, so the results may be too slow.", stolen)
	}
	if run.othersCPUPercent > maxOthersPercent {
		warn("Other programs took %.0f%% of this machine's CPU time, so the results may be too slow.", run.othersCPUPercent)
	}
	if _, hasFiles := run.report.Flags["fsync"]; hasFiles && (run.Embedded || run.Addr == "") && run.report.Machine.isInMemory() {
		warn("The temporary directory is in memory, so no disk was measured. Set --dir to a directory on the broker's disk.")
	}
	if run.isDoubtful {
		warn("This result is unreliable, as the notes explain.")
	}
	return list
}

// cpuSample holds the CPU time of the machine and of this process.
type cpuSample struct {
	at      time.Time
	machine cpusteal.Sample
	own     time.Duration
}

func sampleCPU() cpuSample {
	use, _ := processOf(os.Getpid()) // without /proc, the machine has no counters either
	return cpuSample{time.Now(), cpusteal.Now(), use.cpu}
}

// othersPercent returns the share of the machine's CPU time since s that neither this process nor the broker has used,
// or 0 if it is unknown. The broker's time is always subtracted, because an address does not show where a broker runs.
func (s cpuSample) othersPercent(broker time.Duration) float64 {
	now := sampleCPU()
	if now.at.Sub(s.at) < minCPUPeriod || broker < 0 {
		return 0
	}
	percent, _ := now.machine.OthersPercentSince(s.machine, now.own-s.own+broker)
	return percent
}
