package main

import (
	"strings"
	"testing"
	"time"
)

// scriptedTrial returns a trial whose job starts at 0 ms, meets its fault at 1000 ms, and has one further event.
func scriptedTrial(f fault, kind eventKind, atMs int64) *leaseTrial {
	t := &leaseTrial{row: leaseRow{fault: f, watchFor: 90 * time.Second}, faultAt: time.UnixMilli(1000)}
	t.seen[jobStarted] = []workerEvent{{At: time.UnixMilli(0)}}
	t.seen[kind] = append(t.seen[kind], workerEvent{At: time.UnixMilli(atMs)})
	return t
}

func TestOutcomeCountsEveryTrial(t *testing.T) {
	moved := func(afterMs int64) *leaseTrial { return scriptedTrial(killWorker, jobStarted, 1000+afterMs) }
	stuck := scriptedTrial(killWorker, probeArrived, 99_000)
	once, twice := scriptedTrial(cutConnection, jobFinished, 2000), scriptedTrial(cutConnection, jobStarted, 2000)
	for want, trials := range map[string][]*leaseTrial{
		"53 ms":           {moved(900), moved(53), moved(7)},
		"900 ms":          {moved(900), moved(53), stuck},
		"not within 90 s": {stuck, moved(53), stuck},
		"ran once":        {once, once},
		"1 of 2 repeated": {once, twice},
	} {
		if got := resultsOf(trials); len(got) != 1 || got[0].outcome() != want {
			t.Errorf("got %+v, want %s", got, want)
		}
	}
}

func TestTrialThatMissedItsFaultIsInvalid(t *testing.T) {
	for want, trial := range map[string]*leaseTrial{
		"started again before": scriptedTrial(killWorker, jobStarted, 500),
		"finished before":      scriptedTrial(cutConnection, jobFinished, 500),
		"neither finished":     scriptedTrial(cutConnection, probeArrived, 2000),
	} {
		if err := trial.validate(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error with %q", err, want)
		}
	}
}

// Real processes meet the faults that show within seconds, with the systems that need no installation.
func TestOnlyAKilledLeasemqWorkerLosesItsJobEarly(t *testing.T) {
	dir := t.TempDir()
	me := ours{program: dir + "/leasemq"}
	if err := build("../..", me.program); err != nil {
		t.Fatal(err)
	}
	row := func(id string, f fault) leaseRow {
		return leaseRow{
			id: id, fault: f, runTime: 5 * time.Second, outage: time.Second, watchFor: 8 * time.Second,
			faultAfter: []time.Duration{2 * time.Second}, // NATS can forget a delivery if it is killed at once
		}
	}
	s := leaseScenario{phases: []leasePhase{
		{rows: []leaseRow{row("kill", killWorker), row("freeze", freezeWorker), row("cut", cutConnection)}},
		{rows: []leaseRow{row("restart", restartBroker)}},
	}}
	results, err := compareLeases(t.Context(), s, []peer{me, natsPeer{}}, dir)
	if rows, workers := 4, 3; err != nil || len(results) != rows*workers {
		t.Fatalf("got %+v, %v", results, err)
	}
	for _, r := range results {
		if moved := len(r.StartedAgainMs) > 0; moved != (r.Peer == me.name() && r.Row == "kill") {
			t.Errorf("%s, %s: %s", r.Row, r.worker(), r.outcome())
		}
	}
}
