package main

import (
	"reflect"
	"strings"
	"testing"
	"time"
)

// scriptedLedger has one job of each outcome. Every fault happens at second 4.
func scriptedLedger() *leaseLedger {
	const plain, slow, ofKilled, ofFrozen, ofLongFrozen = 0, 1, 2, 3, 4
	l := newLeaseLedger([]leaseJob{
		{ID: plain}, {ID: slow}, {ID: ofKilled, Fault: killed},
		{ID: ofFrozen, Fault: frozenUntilMoved}, {ID: ofLongFrozen, Fault: frozenUntilDone},
	})
	start := func(job, worker int, second int64) {
		l.record(workerEvent{Kind: jobStarted, Job: job, Worker: worker, At: time.Unix(second, 0)})
	}
	end := func(job, worker int, refusal string, overrun time.Duration) {
		l.record(workerEvent{Kind: jobEnded, Job: job, Worker: worker, Refusal: refusal, Overrun: overrun})
	}
	for _, job := range l.jobs {
		start(job.ID, job.ID, 0)
		job.faultAt = time.Unix(4, 0)
	}
	end(plain, plain, "", time.Second/4)
	start(ofKilled, 5, 5)
	end(ofKilled, 5, "", 0)
	start(slow, 5, 10)
	end(slow, slow, "stale", 0)
	start(ofFrozen, 6, 14)
	end(ofFrozen, ofFrozen, "stale", time.Minute)
	end(ofFrozen, 6, "", 0)
	start(ofLongFrozen, 6, 24)
	end(ofLongFrozen, 6, "", 0)
	end(ofLongFrozen, ofLongFrozen, "", time.Minute)
	start(slow, 6, 40)
	return l
}

func TestLedgerSeparatesDuplicatesFromHandOvers(t *testing.T) {
	got, err := scriptedLedger().result(7)
	want := leaseResult{
		Jobs: 5, RanTwice: 1, ExtraRuns: 2, NeverAcked: 1,
		AfterKillS: []float64{1}, AfterFreezeS: []float64{10, 20},
		AcksWhileRunning: []string{"stale"}, AcksAfterDone: []string{""}, OverrunS: 0.25,
	}
	if err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v; want %+v", got, err, want)
	}
}

func TestLedgerRefusesAnInvalidTrial(t *testing.T) {
	for want, spoil := range map[string]func(*leaseLedger){
		"all workers were busy":     func(l *leaseLedger) { l.mostUnavailable += 2 },
		"job 0 was never delivered": func(l *leaseLedger) { l.jobs[0].starts = nil },
		"job 0 was neither acked":   func(l *leaseLedger) { l.jobs[0].ends[0].Refusal = "stale" },
		"job 2 did not move":        func(l *leaseLedger) { l.jobs[2].starts = l.jobs[2].starts[:1] },
		"job 3 did not move":        func(l *leaseLedger) { l.jobs[3].faultAt = time.Unix(15, 0) },
		"job 4 got no answer":       func(l *leaseLedger) { l.jobs[4].ends = l.jobs[4].ends[:1] },
	} {
		l := scriptedLedger()
		spoil(l)
		if _, err := l.result(7); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error with %q", err, want)
		}
	}
}

// Real worker processes are killed and frozen, in a shorter scenario and with the systems that need no installation.
func TestRenewalsPreventDuplicates(t *testing.T) {
	dir := t.TempDir()
	me := ours{program: dir + "/leasemq"}
	if err := build("../..", me.program); err != nil {
		t.Fatal(err)
	}
	const lease, heartbeat = 4 * time.Second, 500 * time.Millisecond
	s := leaseScenario{
		policies: []leasePolicy{{"short", lease, false, heartbeat, lease}, {"renewed", lease, true, heartbeat, lease}},
		jobs: []leaseJob{
			{ID: 0, RunTime: 2 * lease},
			{ID: 1, RunTime: lease / 2, Fault: killed},
			{ID: 2, RunTime: lease / 2, Fault: frozenUntilMoved},
			{ID: 3, RunTime: lease / 2, Fault: frozenUntilDone},
		},
		workers: 10, length: 3 * lease,
	}
	results, err := compareLeases(t.Context(), s, []peer{me, natsPeer{}}, dir)
	if err != nil || len(results) != 4 {
		t.Fatalf("got %+v, %v", results, err)
	}
	ranTwice := map[string]int{"4 s": 1, "4 s, renewed": 0}
	staleAck := map[string]string{me.name(): "refused", natsPeer{}.name(): "not refused"}
	for _, r := range results {
		if r.RanTwice != ranTwice[r.Lease] || len(r.AfterKillS) != 1 ||
			verdict(r.AcksWhileRunning) != staleAck[r.Peer] || verdict(r.AcksAfterDone) != staleAck[r.Peer] {
			t.Errorf("got %+v; want %d duplicates and stale acks with %q", r, ranTwice[r.Lease], staleAck[r.Peer])
		}
	}
}
