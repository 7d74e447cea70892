package broker

import (
	"sync"
	"testing"

	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// copiedJobs returns the ids of two unfinished jobs whose first records retention has deleted.
func (r *rig) copiedJobs() (ids [][16]byte) {
	_, _, ids, _ = r.leasedJobs(2)
	r.fillAndRetire(4)
	if r.copied() < 2 {
		r.t.Fatal("the jobs were not copied")
	}
	return ids
}

func TestASearchFollowsAMessageThatIsCopiedAgain(t *testing.T) {
	disk := &heldFS{FS: unsyncedFS{mmaplog.OS}}
	r := newRig(t, func(o *Options) { o.FS, o.SegmentBytes = disk, 64<<10 })
	ids := r.copiedJobs()
	r.fill(r.dial(), "old", 2)
	r.restart() // the copies must be read from their file
	c, end := r.dial(), r.e.Log().Appended()

	paused, moved := make(chan struct{}), make(chan struct{})
	resume := sync.OnceFunc(func() { close(moved) })
	defer resume()
	disk.afterRead.Store(new(func() { close(paused); <-moved }))
	request := c.start(protocol.OpFindMessage, 0, &protocol.FindMessageRequest{MessageID: ids[1]})
	<-paused
	if r.fillAndRetire(4); r.e.Log().First() < end {
		t.Fatal("the first copies were not deleted")
	}
	resume()

	if a := c.wait(request); a.Status != protocol.OK || protocol.MessageState(a.body[0]) != protocol.MessageQueued {
		t.Errorf("FIND_MESSAGE got %s, %q", a.Status, a.body)
	}
}

func TestLookupsDoNotTakeALostIndexEntryForAMissingMessage(t *testing.T) {
	m := newMendRig(t, nil)
	c := m.dial()
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 1}, nil)
	session := c.limited("g", protocol.GroupRules{MaxFailures: 1})
	sent := c.send("jobs", keyed("dead", "x"), keyed("ready", "x"))
	m.sendMany(c, "jobs", 300)
	c.failOnce(session, "jobs", "no")
	m.down()
	m.zeroEntry(0)
	m.zeroEntry(1)
	m.open()
	m.disk.hold.Lock() // delays the repair
	defer m.disk.hold.Unlock()
	c = m.dial()

	for _, r := range []protocol.WaitRequest{{MessageID: sent[1].MessageID}, {Topic: "jobs", UniqueKey: []byte("ready")}} {
		var a protocol.WaitAnswer
		if c.ok(protocol.OpWait, 0, &r, &a); a.State != protocol.JobReady {
			t.Errorf("the wait %+v gets %+v", r, a)
		}
	}
	if a := c.find(&protocol.FindMessageRequest{MessageID: sent[1].MessageID}); a.State != protocol.MessageQueued {
		t.Errorf("FIND_MESSAGE gets %+v", a)
	}
	for code, body := range map[protocol.Opcode]protocol.Body{
		protocol.OpListDead: &protocol.ListDeadRequest{Group: "g", Max: 1},
		protocol.OpPeek:     &protocol.PeekRequest{Topic: "jobs", Max: 1},
	} {
		if got, why := c.refusal(code, body); got != protocol.Unreadable || why.Reason != protocol.ReasonTemporary {
			t.Errorf("%s gets %s with %+v, want UNREADABLE with TEMPORARY", code, got, why)
		}
	}
}
