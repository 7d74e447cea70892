package broker

import (
	"testing"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// TestAttemptsAreToldWhenTheyAreStored: what a worker reads of a message may be newer than the request. The answer
// waits until that is on the disk, too.
func TestAttemptsAreToldWhenTheyAreStored(t *testing.T) {
	disk := &faultFS{FS: mmaplog.OS}
	r := newRig(t, func(o *Options) { o.FS, o.Fsync = disk, mmaplog.SyncAlways })
	c := r.dial()
	sent := c.sendBodies("jobs", "x")[0]
	session := c.limited("g", protocol.GroupRules{})
	p := c.pop(popRequest(session, "jobs", 1))
	r.commit()
	busy := make(chan struct{})
	r.e.node.PeekWorkers.Add(nil, func() { <-busy })
	show := c.start(protocol.OpShowAttempts, 0, &protocol.ShowAttemptsRequest{Group: "g", Topic: "jobs", Queue: sent.Queue, Offset: sent.Offset})
	disk.hold.Lock()
	failed := c.start(protocol.OpChangeInvisible, 0, &protocol.ChangeInvisibleRequest{Session: session, Entries: []protocol.ChangeEntry{
		{Receipt: p.Rows[0].Receipt, Ordinal: 1, Cause: protocol.CauseFailed, Reason: "no money"},
	}})
	close(busy)
	r.until("the end of the worker", func() bool { return r.e.node.PeekWorkers.Pending() == 0 })
	r.loop.Wake()
	if a, ok := c.peekAnswer(show); ok {
		t.Errorf("an attempt is told that is not on the disk: %x", a.body)
	}
	disk.hold.Unlock()
	if a := c.wait(failed); a.Status != protocol.OK {
		t.Error(a.Status)
	}
	var a protocol.ShowAttemptsAnswer
	if err := a.Decode(c.wait(show).body); err != nil || len(a.Attempts) != 1 || a.Attempts[0].Error != "no money" {
		t.Errorf("%+v, %v", a, err)
	}
}

// TestCheckpointOfAChangeSurvivesWithIt: a crash may take the end of what a CHANGE_INVISIBLE has written. Its
// repetition leaves the checkpoint all the same.
func TestCheckpointOfAChangeSurvivesWithIt(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	c.sendBodies("jobs", "x")
	session := c.limited("g", protocol.GroupRules{})
	p := c.pop(popRequest(session, "jobs", 1))
	r.commit()
	before := r.e.Log().Appended()
	change := protocol.ChangeEntry{Receipt: p.Rows[0].Receipt, Ordinal: 1, Cause: protocol.CauseFailed, Checkpoint: []byte("page 7")}
	c.change(session, change)
	r.commit()
	h, err := r.e.Log().ReadHeader(before)
	if err != nil {
		t.Fatal(err)
	}
	r.e.Abort()
	r.cut(before + uint64(codec.Padded(int(h.Length)))) // behind the first record
	r.open()
	c = r.dial()
	if res := c.change(session, change); res[0].Status != protocol.OK {
		t.Fatalf("%+v", res[0])
	}
	if p = c.pop(popRequest(session, "jobs", 1)); len(p.Rows) != 1 || string(p.Rows[0].Checkpoint) != "page 7" {
		t.Errorf("%+v", p.Rows)
	}
}
