package main

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/bench"
	"github.com/leasemq/leasemq/internal/testing/testdir"
)

func TestBenchRunsEachCombination(t *testing.T) {
	t.Parallel()
	b := startBroker(t, testdir.New(t), "")
	for _, workload := range []string{"send", "work"} { // work has its own --batch
		dir := t.TempDir()
		args := fmt.Sprintf("bench %s --messages 40 --size 7 --size 100,1KiB --batch 2,4 --rounds 2 --check -o json "+
			"--html %s/page --benchstat %[2]s/lines", workload, dir)
		report := object(t, at(t, b, "", strings.Fields(args)...).stdout)
		for key, want := range map[string][]string{
			"rows": {"100 2", "100 4", "1024 2", "1024 4"},
			"runs": {"100 2", "100 2", "100 4", "100 4", "1024 2", "1024 2", "1024 4", "1024 4"},
		} {
			var got []string
			for _, entry := range report[key].([]any) {
				fields := entry.(map[string]any)
				got = append(got, fmt.Sprint(fields["size"], fields["batch"]))
			}
			if !slices.Equal(got, want) {
				t.Errorf("the %s of %s have the sizes and batches %q", key, workload, got)
			}
		}
		wantAll(t, read(t, dir+"/page"), "size 1024, batch 4")
		wantAll(t, read(t, dir+"/lines"), "/size=1024/batch=4\t40\t")
	}
}

// Only the workload knows its own limits, so it refuses such a value when its turn comes.
func TestBenchKeepsTheRunsBeforeAnInvalidCombination(t *testing.T) {
	t.Parallel()
	args := "bench work --embedded --io staged --messages 10 --batch 2,-1 --dir " + testdir.New(t)
	r := leasemq(t, nil, strings.Fields(args)...)
	if r.code != exitUsage {
		t.Errorf("exit code %d: %s", r.code, r.stderr)
	}
	wantAll(t, r.stdout, "Only 1 of 2 runs", "handler_to_ack")
}

func TestBenchRunsTheCombinationsAfterAnOversizedOne(t *testing.T) {
	t.Parallel()
	b := startBroker(t, testdir.New(t), "")
	r := leasemq(t, nil, strings.Fields("bench send --messages 64 --size 256KB,1024 --batch 256,1 --addr "+b.Addr)...)
	if r.code == exitOK {
		t.Error("the exit code is 0")
	}
	wantAll(t, r.stdout, "Only 3 of 4 runs", "(size 262144, batch 256)", "--size=262144,1024")
	wantAll(t, r.stderr, "lower --batch or --size")
}

func TestBenchKeepsAnExistingFileIfItHasNoResults(t *testing.T) {
	path := filepath.Join(t.TempDir(), "old")
	if err := os.WriteFile(path, []byte("earlier results"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := writeReportFile("--benchstat", path, new(bench.Sweep).Benchstat); err != nil {
		t.Fatal(err)
	}
	wantAll(t, read(t, path), "earlier results")
}

func TestBenchRefusesInvalidSweepsAndKills(t *testing.T) {
	t.Parallel()
	for mistake, want := range map[string]string{
		"send --rounds 0":                               "--rounds is out of range",
		"send --size 100,":                              "--size",
		"send --size 1,024":                             "commas separate values",
		"send --size 1024,1KiB":                         "1024 is listed twice",
		"send --batch 2,2":                              "2 is listed twice",
		"send --batch 1,0":                              "--batch is out of range",
		"send --benchstat no/such/a":                    "no/such",
		"send --messages 1 --benchstat .":               "is a directory",
		"send --messages 1 --rounds 2 --html no/such/a": "no/such",
		"kills --kills 0":                               "--kills",
		"kills --cuts 101":                              "--cuts",
	} {
		r := leasemq(t, nil, strings.Fields("bench "+mistake+" --embedded --io staged --dir "+testdir.New(t))...)
		if r.code != exitUsage || !strings.Contains(r.stderr, want) {
			t.Errorf("%s: exit code %d, %s", mistake, r.code, r.stderr)
		}
	}
}

func TestBenchPlotsAListOfRatesAndFailsAtAMissedOne(t *testing.T) {
	t.Parallel()
	b := startBroker(t, testdir.New(t), "")
	page := t.TempDir() + "/page"
	const send = "bench send --messages 4 --batch 1 --check --addr "
	r := leasemq(t, nil, strings.Fields(send+b.Addr+" --rate 1000000000,100 --html "+page)...)
	if r.code != exitError {
		t.Errorf("the exit code is %d", r.code)
	}
	wantAll(t, r.stderr, "rate 1000000000): goals missed: send.rate>=900000000")
	wantAll(t, read(t, page), "Latency against rate", `"points":[{"offered":100,`, `{"offered":1000000000,`)
	if r := leasemq(t, nil, strings.Fields(send+b.Addr+" --rate 100,0")...); r.code != exitUsage {
		t.Errorf("a list with the rate 0 has the exit code %d: %s", r.code, r.stderr)
	}
}
