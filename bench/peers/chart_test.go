package main

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

var publishedReports = []string{"results/flushed.json", "results/background.json"}

func TestPublishedChartMatchesTheReports(t *testing.T) {
	want, err := chartOfFiles(publishedReports)
	if err != nil {
		t.Fatal(err)
	}
	got, err := os.ReadFile("../../docs/benchmarks.svg")
	if err != nil || !bytes.Equal(got, want) {
		t.Errorf("docs/benchmarks.svg is out of date (%v); docs/benchmarks.md has the command that draws it", err)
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
	if _, err := chartOfFiles([]string{publishedReports[0], other}); err == nil || !strings.Contains(err.Error(), "abc1234") {
		t.Errorf("got %v, want an error that names the commit", err)
	}
}
