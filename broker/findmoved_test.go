package broker

import (
	"fmt"
	"sync"
	"testing"
	"time"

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

// askPausingAfterReads sends a request, and calls pause after each of its reads until pause returns false.
func (c *conn) askPausingAfterReads(disk *heldFS, code protocol.Opcode, r, a protocol.Body, pause func() bool) protocol.Status {
	paused, resume := make(chan struct{}, 1), make(chan struct{})
	defer close(resume)
	defer disk.afterRead.Store(nil)
	afterRead := func() { paused <- struct{}{}; <-resume }
	disk.afterRead.Store(&afterRead)
	request := c.start(code, 0, r)
	c.r.until("the request is answered", func() bool {
		select {
		case <-paused:
			if pause() {
				disk.afterRead.Store(&afterRead)
			}
			resume <- struct{}{}
		default:
		}
		_, answered := c.peekAnswer(request)
		return answered
	})
	got := c.wait(request)
	if got.Status == protocol.OK && a.Decode(got.body) != nil {
		c.r.t.Fatalf("the answer %q is invalid", got.body)
	}
	return got.Status
}

// farDelay is a delay that outlasts fillAndRetire.
const farDelay = 1000 * time.Hour

// askFunc sends a request and decodes its answer.
type askFunc func(code protocol.Opcode, request, answer protocol.Body) protocol.Status

// withRetentionAfterEachRead runs test once for each read of the request that it passes to ask, and has retention move
// the job after that read. delays has the delay of the job's send, and then that of each reschedule.
func withRetentionAfterEachRead(t *testing.T, delays []time.Duration, test func(*testing.T, protocol.SendResult, askFunc)) {
	for read, moved := 1, true; moved; read++ {
		moved = false
		t.Run(fmt.Sprintf("delays %v, read %d", delays, read), func(t *testing.T) {
			disk := &heldFS{FS: unsyncedFS{mmaplog.OS}}
			r := newRig(t, func(o *Options) { o.FS, o.SegmentBytes = disk, 64<<10 })
			c, session := r.keyed(protocol.GroupRules{InvisibleMs: 3_600_000})
			message := keyed("k", "x")
			if delays[0] > 0 {
				message = after(delays[0], "x")
			}
			sent := c.send("jobs", message)[0]
			for _, delay := range delays[1:] {
				sent.Handle = c.reschedule("jobs", refOf(sent), delay).Handle
			}
			c.send("other", after(1500*time.Millisecond, "its delivery is a second record to search"))
			r.commit()
			r.advance(1250 * time.Millisecond)
			if r.advance(time.Second); delays[len(delays)-1] < farDelay {
				c.take(session, 1)
			}
			r.fill(c, "old", 2)
			r.restart() // the records must be read from their file

			reads := 0
			test(t, sent, func(code protocol.Opcode, request, answer protocol.Body) protocol.Status {
				return r.dial().askPausingAfterReads(disk, code, request, answer, func() bool {
					if reads++; reads == read {
						r.fillAndRetire(4)
						moved = true
					}
					return !moved
				})
			})
			if reads == 0 {
				t.Error("the request has read nothing")
			}
		})
	}
}

func TestAWaitFindsItsJobWheneverRetentionMovesIt(t *testing.T) {
	for _, delays := range [][]time.Duration{{0}, {farDelay}, {time.Second}, {time.Hour, farDelay}, {time.Hour, time.Second}} {
		withRetentionAfterEachRead(t, delays, func(t *testing.T, sent protocol.SendResult, ask askFunc) {
			var a protocol.WaitAnswer
			status := ask(protocol.OpWait, &protocol.WaitRequest{MessageID: sent.MessageID, Topic: "jobs"}, &a)
			if a.MessageID != sent.MessageID || a.State == protocol.JobEnded {
				t.Errorf("the wait gets %s, %+v", status, a)
			}
		})
	}
}

func TestARecallFindsItsMessageWheneverRetentionMovesIt(t *testing.T) {
	for _, delays := range [][]time.Duration{{farDelay}, {time.Hour, farDelay}} {
		withRetentionAfterEachRead(t, delays, func(t *testing.T, sent protocol.SendResult, ask askFunc) {
			var a protocol.DelayAnswer
			status := ask(protocol.OpRecall, &protocol.RecallRequest{Topic: "jobs", Entries: []protocol.DelayRef{refOf(sent)}}, &a)
			if status != protocol.OK || a.Results[0].Status != protocol.OK {
				t.Errorf("the recall gets %s, %+v", status, a)
			}
		})
	}
}

func TestARecallNeverReportsADeliveredMessageAsRecalled(t *testing.T) {
	withRetentionAfterEachRead(t, []time.Duration{time.Second}, func(t *testing.T, sent protocol.SendResult, ask askFunc) {
		var a protocol.DelayAnswer
		status := ask(protocol.OpRecall, &protocol.RecallRequest{Topic: "jobs", Entries: []protocol.DelayRef{refOf(sent)}}, &a)
		if status != protocol.OK || a.Results[0].Status == protocol.OK || a.Results[0].Status == protocol.NotPending {
			t.Errorf("the recall gets %s, %+v", status, a)
		}
	})
}

func TestAJobThatKeepsMovingDuringASearchIsNotReportedAsCancelled(t *testing.T) {
	disk := &heldFS{FS: unsyncedFS{mmaplog.OS}}
	r := newRig(t, func(o *Options) { o.FS, o.SegmentBytes, o.RingBytes = disk, 64<<10, 256<<10 })
	c, delay := r.dial(), time.Hour
	sent := c.send("jobs", after(delay, "x"))[0]
	move := func() bool {
		delay += time.Hour
		sent.Handle = c.reschedule("jobs", refOf(sent), delay).Handle
		r.fill(c, "old", 5) // the new record leaves the log's buffer
		return true
	}
	move()
	var a protocol.WaitAnswer
	status := r.dial().askPausingAfterReads(disk, protocol.OpWait, &protocol.WaitRequest{MessageID: sent.MessageID}, &a, move)
	if status != protocol.Unreadable {
		t.Errorf("the wait gets %s, %+v, want UNREADABLE", status, a)
	}
	if a := c.inspectJob(sent.MessageID); a.State != protocol.JobDelayed {
		t.Errorf("after its last move, the job is %+v", a)
	}
}

func TestAWaitFollowsADelayedJobThatMovesAfterTheIndexWasRead(t *testing.T) {
	disk := &heldFS{FS: unsyncedFS{mmaplog.OS}}
	r := newRig(t, func(o *Options) { o.FS, o.SegmentBytes = disk, 64<<10 })
	id := jobsOnDisk["delayed and copied"](r)
	if err := r.e.Close(); err != nil { // this writes the index to a file
		t.Fatal(err)
	}
	r.open()
	end := r.e.Log().Appended()
	var a protocol.WaitAnswer
	status := r.dial().askPausingAfterReads(disk, protocol.OpWait, &protocol.WaitRequest{MessageID: id}, &a, func() bool {
		r.fillAndRetire(4)
		return false
	})
	if r.e.Log().First() < end {
		t.Fatal("the job's record was not deleted")
	}
	if a.State != protocol.JobDelayed {
		t.Errorf("the wait gets %s, %+v", status, a)
	}
}

func TestARecallDoesNotTakeAnUnreadableIndexForAnEndedMessage(t *testing.T) {
	disk := &blindFS{FS: unsyncedFS{mmaplog.OS}}
	r := newRig(t, func(o *Options) { o.FS, o.Verify = disk, false })
	c := r.dial()
	sent := c.send("jobs", after(time.Hour, "x"))[0]
	sent.Handle = c.reschedule("jobs", refOf(sent), farDelay).Handle
	if err := r.e.Close(); err != nil {
		t.Fatal(err)
	}
	r.open()
	disk.blind.Store(true)
	for range 2 { // the second recall meets an index that awaits its repair
		if got := r.dial().recall("jobs", refOf(sent))[0].Status; got != protocol.Unreadable {
			t.Errorf("the recall gets %s, want UNREADABLE", got)
		}
	}
}
