package broker

import (
	"math"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// newHangingBacklog returns a broker whose group g has one ready job in the topic jobs, and that job's id. Its reads hang.
// The topic others has one message, whose id is other.
func newHangingBacklog(t *testing.T) (r *rig, job, other [16]byte) {
	r, disk := newSickRig(t, nil)
	c := r.dial()
	c.createTopic("jobs", 1)
	c.createTopic("others", 1)
	c.pop(popRequest(c.register("g", "a").Session, "jobs", 1))
	sent := c.send("jobs", codec.Message{Body: []byte("job")})[0]
	r.fill(c, "old", 1)
	other = c.send("others", codec.Message{Body: []byte("other")})[0].MessageID
	r.leaveOnDisk()

	healed := make(chan struct{})
	t.Cleanup(func() { close(healed) })
	disk.set(func(from, _ uint64) error {
		if from == uint64(positionOf(sent)) {
			<-healed
		}
		return nil
	})
	return r, sent.MessageID, other
}

func TestMetricsAndBacklogsAnswerWhileAReadHangs(t *testing.T) {
	t.Parallel()
	r, _, _ := newHangingBacklog(t)
	c := r.dial()
	var a protocol.ListBacklogAnswer
	if c.ok(protocol.OpListBacklog, 0, &protocol.ListBacklogRequest{Group: "g"}, &a); len(a.Rows) != 1 || a.Rows[0].Ready != 1 {
		t.Errorf("the backlog is %+v, want one ready job", a.Rows)
	}
	if ready := r.e.AllGroups().Ready; ready != 1 {
		t.Errorf("the metrics have %d ready jobs, want 1", ready)
	}
	r.until("a metric shows the read", func() bool { return c.stat("read_oldest_ms") > 0 })
}

func TestHangingQueriesDoNotBlockThoseOfOtherMessages(t *testing.T) {
	t.Parallel()
	r, job, other := newHangingBacklog(t)
	for range 20 { // more than there can be workers
		r.dial().start(protocol.OpPeek, 0, &protocol.PeekRequest{Topic: "jobs", Max: 1})
		r.dial().start(protocol.OpFindMessage, 0, &protocol.FindMessageRequest{MessageID: job})
	}
	r.until("all queries wait", func() bool { return r.e.node.PeekWorkers.Pending()+r.e.node.FindWorkers.Pending() == 40 })

	c := r.dial()
	var peeked protocol.PeekAnswer
	if c.ok(protocol.OpPeek, 0, &protocol.PeekRequest{Topic: "jobs", Offset: math.MaxUint64, Max: 1}, &peeked); peeked.End != 1 {
		t.Errorf("the queue ends at %d, want 1", peeked.End)
	}
	if c.ok(protocol.OpPeek, 0, &protocol.PeekRequest{Topic: "others", Max: 1}, &peeked); len(peeked.Rows) != 1 {
		t.Errorf("a peek of another topic has %d rows, want 1", len(peeked.Rows))
	}
	var found protocol.FindMessageAnswer
	if c.ok(protocol.OpFindMessage, 0, &protocol.FindMessageRequest{MessageID: other}, &found); found.State != protocol.MessageQueued {
		t.Errorf("another message has the state %v", found.State)
	}
}

func TestDelayedMessagesAreNotCalledAbsentDuringAnOutage(t *testing.T) {
	r, disk := newSickRig(t, nil)
	r.dial().createTopic("jobs", 1)
	ref := refOf(r.dial().send("jobs", after(time.Hour, "job"))[0])
	r.leaveOnDisk()
	c := r.greeted()
	disk.set(func(_, _ uint64) error { return syscall.ESTALE })

	var list protocol.ListDelayedAnswer
	request := &protocol.ListDelayedRequest{Topic: "jobs", Max: 10}
	if got := c.outcome(protocol.OpListDelayed, request, &list, func() bool { return len(list.Rows) == 1 }); got != "later" {
		t.Errorf("the list answers %q, want later", got)
	}
	peek := &protocol.PeekDelayedRequest{Topic: "jobs", Handle: ref.Handle, MessageID: ref.MessageID}
	if got := c.outcome(protocol.OpPeekDelayed, peek, new(protocol.PeekDelayedAnswer), func() bool { return true }); got != "later" {
		t.Errorf("the peek answers %q, want later", got)
	}
	if got := c.recall("jobs", ref)[0].Status; got != protocol.Unreadable {
		t.Errorf("the recall answers %s, want UNREADABLE", got)
	}
	disk.heal()
	if got := c.recall("jobs", ref)[0].Status; got != protocol.OK {
		t.Errorf("after the outage, the recall answers %s", got)
	}
}
