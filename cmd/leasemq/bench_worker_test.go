package main

import (
	"runtime"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/internal/testing/testdir"
)

func TestBenchKillsRepeatsNoJobWithAWill(t *testing.T) {
	t.Parallel()
	if runtime.GOOS != "linux" {
		t.Skip("a will needs Linux")
	}
	args := "bench kills --embedded --tls --io staged --kills 2 --cuts 1 --cut-for 100ms -o json --dir " + testdir.New(t)
	r := leasemq(t, nil, strings.Fields(args)...)
	if r.code != exitOK {
		t.Fatalf("exit code %d: %s", r.code, r.stderr)
	}
	report := object(t, r.stdout)
	checkZeroGoals(t, report, "repeated_jobs")
	if report["messages"] != 2.0 || report["cut_jobs"] != 1.0 {
		t.Errorf("%v workers were killed, and %v were cut off", report["messages"], report["cut_jobs"])
	}
}

func TestBenchKillsCountsRepeatedJobsAndCleansUp(t *testing.T) {
	t.Parallel()
	b := startBroker(t, testdir.New(t), "")
	r := at(t, b, "", strings.Fields("bench kills --kills 1 --cuts 2 --cut-for 1s --close-grace 100ms --check -o json")...)
	report := object(t, r.stdout)
	const earliestUs = 98_000 // the close grace, on a clock that counts whole milliseconds
	if report["repeated_jobs"] != 2.0 || report["p50_us"].(float64) < earliestUs {
		t.Errorf("%v jobs were repeated, and the hand-over took %v µs", report["repeated_jobs"], report["p50_us"])
	}
	for _, kind := range []string{"topic", "group"} {
		if list := at(t, b, "", kind, "list").stdout; strings.Contains(list, "bench-") {
			t.Errorf("a %s is left: %s", kind, list)
		}
	}
}
