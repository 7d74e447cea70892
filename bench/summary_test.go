package bench

import (
	"context"
	"strings"
	"testing"
	"time"
)

// finishedRun returns a run whose only lane has reached 1000 messages/s, and has met its goal.
func finishedRun(lane string) *Run {
	run := &Run{Settings: DefaultSettings(), report: &Report{
		Flags: map[string]string{"fsync": "always"}, Counters: map[string]uint64{}, extra: map[string]any{},
		Lanes: []LaneReport{{Name: lane, Main: true, Rate: Rate{MessagesPerS: 1000, Messages: 5000, Seconds: 5, P50: 118_000}}},
	}}
	run.Embedded = true
	run.report.judge(nil)
	return run
}

func openingOf(run *Run, w Workload, err error) string {
	run.summarize(w, err)
	return strings.Join(run.report.opening, "\n")
}

func TestEveryWorkloadStatesItsSizeAndResult(t *testing.T) {
	for _, w := range Workloads() {
		got := openingOf(finishedRun("send"), w, nil)
		if !strings.Contains(got, "1024") || !strings.Contains(got, "\nResult: ") || strings.Contains(got, "%!") {
			t.Errorf("%s: %s", w.About().Name, got)
		}
	}
}

func TestSummaryCallsOnlyAnUndisturbedRunASuccess(t *testing.T) {
	const success = "met all its goals"
	for want, change := range map[string]func(*Run){
		success:                       func(run *Run) { run.Rate, run.othersCPUPercent = 1020, 5 },
		"1000 of the 4000 messages/s": func(run *Run) { run.Rate = 4000 },
		"30 of 100 messages":          func(run *Run) { run.report.Counters = map[string]uint64{"sent": 100, "left": 30} },
		"virtual machine took 30%":    func(run *Run) { run.Extra(stolenKey, 30.0) },
		"Other programs took 60%":     func(run *Run) { run.othersCPUPercent = 60 },
		"unreliable":                  func(run *Run) { run.noteDoubt("the rounds disagree") },
		"MISSED 1":                    func(run *Run) { run.report.Goals[0].Met = false },
	} {
		run := finishedRun("send")
		change(run)
		got := openingOf(run, &sendWorkload{}, nil)
		if !strings.Contains(got, want) || strings.Contains(got, success) != (want == success) {
			t.Errorf("want %q, got:\n%s", want, got)
		}
	}
	if got := openingOf(finishedRun("send"), &sendWorkload{}, context.Canceled); strings.Contains(got, success) {
		t.Errorf("after an error:\n%s", got)
	}
}

func TestSummaryOfDeathsIncludesTheTimeout(t *testing.T) {
	got := openingOf(finishedRun("hand_over"), &deathsWorkload{timeout: 3 * time.Second}, nil)
	if !strings.Contains(got, "median of 3.12s") || !strings.Contains(got, "session timeout of 3s") {
		t.Error(got)
	}
}

func TestInterruptedKillsCountsOnlyTheMeasuredKills(t *testing.T) {
	run := &Run{report: &Report{Lanes: []LaneReport{{Name: killLane, Rate: Rate{Messages: 3}}}}}
	work, _ := (&killsWorkload{kills: 20}).summary(run)
	wantParts(t, work, "in 3 kills")
}

func TestAMissedRateIsAMissedGoal(t *testing.T) {
	for _, lane := range pacedLanes {
		for rate, wantMissed := range map[int]bool{0: false, 1020: false, 1200: true, 8000: true} {
			run := finishedRun(lane)
			run.Rate = rate
			run.judgeRate()
			if err := run.report.Missed(); (err != nil) != wantMissed {
				t.Errorf("%s with 1000 of %d messages/s: %v", lane, rate, err)
			}
		}
	}
}

func TestAReportFromMemoryClaimsNoDisk(t *testing.T) {
	run := finishedRun("send")
	run.report.Machine.Filesystem = "tmpfs"
	if got := openingOf(run, &sendWorkload{}, nil); strings.Contains(got, "flushes") || !strings.Contains(got, "--dir") {
		t.Error(got)
	}
}
