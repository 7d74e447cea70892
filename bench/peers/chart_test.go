package main

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

const publishedRates = "results/rates.json"

func TestPublishedChartsMatchTheReports(t *testing.T) {
	for report, chart := range map[string]string{
		publishedRates: "docs/benchmarks.svg", "results/leases.json": "docs/benchmarks-leases.svg",
		"results/backlogs.json": "docs/benchmarks-backlogs.svg",
	} {
		want, err := chartOfFiles([]string{report})
		if err != nil {
			t.Fatal(err)
		}
		if got, err := os.ReadFile("../../" + chart); err != nil || !bytes.Equal(got, want) {
			t.Errorf("%s does not show %s (%v); write both with --svg and -o json", chart, report, err)
		}
	}
}

func TestChartOmitsAnEmptyColumn(t *testing.T) {
	svg, err := rateChart([]*result{{Work: "consume-disk-flushed", Peer: "leasemq", Rounds: []metrics{{Taken: 1}}}})
	if err != nil || !bytes.Contains(svg, []byte(chartColumns[0])) || bytes.Contains(svg, []byte(chartColumns[1])) {
		t.Errorf("got %v and\n%s", err, svg)
	}
}

func TestBarIsTheMedianOfTheFastestWay(t *testing.T) {
	got := barsOf([]*result{
		{Work: "consume", Peer: "leasemq", Rounds: []metrics{{Taken: 1}, {Taken: 30}, {Taken: 900}}},
		{Work: "consume", Peer: "other", Way: "fast", Rounds: []metrics{{Taken: 20}}},
		{Work: "consume", Peer: "other", Way: "slow", Rounds: []metrics{{Taken: 10}}},
		{Work: "consume", Peer: "broken", Rounds: []metrics{{Taken: 99}}, Skipped: "it crashed"},
		{Work: "send", Peer: "other", Rounds: []metrics{{Sent: 50}}},
	}, "consume")
	if want := []bar{{"leasemq", 30}, {"other", 20}}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestChartRefusesReportsOfDifferentCommits(t *testing.T) {
	other := filepath.Join(t.TempDir(), "other.json")
	if err := os.WriteFile(other, []byte(`{"machine": {"commit": "abc1234"}}`), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := chartOfFiles([]string{publishedRates, other}); err == nil || !strings.Contains(err.Error(), "abc1234") {
		t.Errorf("got %v, want an error that names the commit", err)
	}
}

func TestBarsBeginAfterTheLongestName(t *testing.T) {
	long := strings.Repeat("n", 60)
	svg := leaseChart([]leaseResult{{Row: "kill", Peer: long, ShouldMove: true, Trials: 1, WatchedS: 1}})
	if want := fmt.Sprintf(`<rect x="%d"`, chartMargin+textWidth(long)); !strings.Contains(string(svg), want) {
		t.Errorf("%s is missing in\n%s", want, svg)
	}
}

func TestTenfoldTimeAddsTheSameLengthToABar(t *testing.T) {
	for _, c := range []struct {
		timesMs []float64
		decades int
	}{
		{[]float64{0.2}, 0}, {[]float64{10}, 1}, {[]float64{100}, 2}, {[]float64{10_000}, 4}, {nil, 5},
	} {
		r := leaseResult{ShouldMove: true, Trials: 1, StartedAgainMs: c.timesMs, WatchedS: 100}
		if got, want := r.barLength(), c.decades*decadeWidth; got != want {
			t.Errorf("the bar for %v ms has %d pixels, want %d", c.timesMs, got, want)
		}
	}
}
