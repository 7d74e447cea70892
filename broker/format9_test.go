package broker

import (
	"path/filepath"
	"slices"
	"testing"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
	"github.com/leasemq/leasemq/snapshot"
)

// writeFairGroupAndReset leaves a fair group whose reset has kept jobs cancelled.
func (r *rig) writeFairGroupAndReset() {
	c, s := r.keyed(protocol.GroupRules{Fair: true})
	c.wantTaken(s) // binds the group
	c.sendKeys("a", "a", "a", "b", "b", "b", "a")
	c.wantChanged(c.open(protocol.ListOpenRequest{OrderKey: "b"}).request(protocol.CancelOpen), protocol.OK)
	c.reset(&protocol.ResetGroupRequest{Group: "g", Topic: "jobs", To: protocol.ResetToOffset, At: 2})
	c.pop(popRequest(s, "jobs", 1))
}

// writeRetriedDeadLetter leaves a job that was too late for its start deadline, and that an operator has retried.
func (r *rig) writeRetriedDeadLetter(name string) {
	r.writeLateRetry(name)
	c := r.dial()
	d := c.dead(protocol.ListDeadRequest{Group: name})[0]
	ref := protocol.DeadRef{Queue: d.Queue, Offset: d.Offset, Token: d.Token}
	c.ok(protocol.OpRetryDead, 0, &protocol.DeadRequest{Group: name, Topic: name, Entries: []protocol.DeadRef{ref}}, nil)
}

// wantRowsOfVersion9 fails if the newest snapshot of a data directory lacks a kind of row that format version 9 has
// added. Only clusters have the row FORMAT.
func wantRowsOfVersion9(t *testing.T, dir string) {
	store := snapshot.NewStore(mmaplog.OS, filepath.Join(dir, "snapshots"))
	positions, err := store.List()
	if err != nil {
		t.Fatal(err)
	}
	found := map[codec.RowKind]bool{}
	if _, err := store.Read(slices.Max(positions), func(kind codec.RowKind, _ []byte) error { found[kind] = true; return nil }); err != nil {
		t.Fatal(err)
	}
	for _, kind := range []codec.RowKind{
		codec.RowScheduleControl, codec.RowJobDeadline, codec.RowPastAttempts, codec.RowResults, codec.RowRetried,
	} {
		if !found[kind] {
			t.Errorf("the snapshot has no row of kind %d", kind)
		}
	}
}

func TestMixedDirectoryOfVersion9(t *testing.T) {
	const archive = "version9.tar.gz"
	dir := t.TempDir()
	unpack(t, archive, dir)
	wantAllRecordsOf(t, dir, 9)
	wantRowsOfVersion9(t, dir)
	checkMixed(t, archive, 9)

	// The description does not cover these features. The "old-" objects come from the snapshot, the others from the log.
	r := newRig(t, func(o *Options) { mixedOptions(o); o.Dir = dir })
	c := r.dialWithFeatures()
	paused := map[string]bool{}
	for _, s := range c.schedules() {
		paused[s.Name] = s.IsPaused()
	}
	for _, prefix := range []string{"old-", "new-"} {
		if !paused[prefix+"paused"] {
			t.Errorf("the schedule %spaused is not paused", prefix)
		}
		name := prefix + "traced"
		d := c.dead(protocol.ListDeadRequest{Group: name})[0]
		if got := c.attempts(name, name, protocol.SendResult{Queue: d.Queue, Offset: d.Offset}).Traceback; got != "app.py, line 9" {
			t.Errorf("the dead letter of %s has the traceback %q", name, got)
		}
		if dead := c.dead(protocol.ListDeadRequest{Group: prefix + "late"}); len(dead) != 1 || dead[0].End != protocol.AttemptTooLate {
			t.Errorf("the group %slate has the dead letters %+v, want one that is too late", prefix, dead)
		}
		name = prefix + "revived"
		c.failOnce(c.register(name, "a").Session, name, "no route")
		r.e.leader().EndLateRetries()
		if dead := c.dead(protocol.ListDeadRequest{Group: name}); len(dead) > 0 {
			t.Errorf("the start deadline applies to the retried dead letter of %s: %+v", name, dead)
		}
	}
	var end protocol.WaitAnswer
	c.ok(protocol.OpWait, 0, &protocol.WaitRequest{Topic: "new-results", UniqueKey: []byte("stored")}, &end)
	if string(end.Result) != "the answer" {
		t.Errorf("the job has the result %q", end.Result)
	}
}
