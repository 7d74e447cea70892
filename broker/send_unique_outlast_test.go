package broker

import (
	"fmt"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// These tests check the keys that their jobs hold beyond the topic's time.

// newTimedRig is newUniqueRig with the unique key time forMs. 0 states none.
func newTimedRig(t *testing.T, until protocol.UniqueUntil, forMs uint32, change func(*Options)) *uniqueRig {
	u := &uniqueRig{rig: newRig(t, change)}
	u.c = u.dial()
	req := putUniqueUntil("jobs", until)
	req.Create, req.Queues, req.UniqueKeyMs = true, 1, forMs
	u.c.ok(protocol.OpPutTopic, 0, req, nil)
	return u
}

// staysTaken checks the key at once, after a record that evicts keys, after a replay, and after a start from a snapshot.
func (u *uniqueRig) staysTaken(when string, m codec.Message) {
	u.t.Helper()
	evict := func() { u.c.sendBodies("others", "x") }
	for i, prepare := range []func(){func() {}, evict, u.reopen, func() { u.take(); u.reopen() }} {
		prepare()
		u.wantTaken(fmt.Sprintf("%s, send %d", when, i+1), true, m)
	}
}

func TestKeyWithoutAStatedTimeLastsAsLongAsItsJob(t *testing.T) {
	for _, until := range []protocol.UniqueUntil{protocol.UniqueUntilEnded, protocol.UniqueUntilStarted} {
		u := newTimedRig(t, until, 0, nil)
		u.bind("g", "mail")
		u.wantTaken("at first", false, tagged("mail"))
		u.advance(25 * time.Hour)
		u.staysTaken("after 25 hours", tagged("mail"))
		s := u.c.register("g", "worker").Session
		u.c.ack(s, u.lease(s))
		u.wantTaken("after the ack", false, tagged("mail"))
	}
}

func TestStatedDayLimitsAKey(t *testing.T) {
	u := newTimedRig(t, protocol.UniqueUntilEnded, protocol.DefaultUniqueJobMs, nil)
	u.free("at first")
	u.take()
	u.reopen()
	u.advance(25 * time.Hour)
	u.free("after 25 hours")
}

func TestDelayedJobHoldsItsKeyUntilItIsDue(t *testing.T) {
	for _, until := range []protocol.UniqueUntil{protocol.UniqueUntilWindow, protocol.UniqueUntilStarted, protocol.UniqueUntilEnded} {
		u := newTimedRig(t, until, protocol.DefaultUniqueKeyMs, nil)
		timeout := after(30*time.Minute, "time-out")
		u.wantTaken("at first", false, timeout)
		u.advance(11 * time.Minute)
		u.staysTaken("after 11 minutes", timeout)
		moved := u.c.reschedule("jobs", refOf(u.job), time.Hour)
		u.advance(30 * time.Minute)
		if again := u.wantTaken("after a reschedule", true, timeout); again.Handle != moved.Handle {
			t.Errorf("the duplicate has the handle %x, want %x", again.Handle, moved.Handle)
		}
		u.advance(31 * time.Minute)
		u.wantTaken("for the successor of a job that is due", false, timeout)
		u.advance(11 * time.Minute)
		u.c.recall("jobs", refOf(u.job))
		u.free("after a recall")
	}
}

func TestKeysThatOutlastTheirTimeCountForTheLimit(t *testing.T) {
	const share = 4
	u := newTimedRig(t, protocol.UniqueUntilWindow, 1000, func(o *Options) { o.Limits.UniqueKeys = 2 * share })
	u.bind("g")
	sendNew := func(n int) protocol.Status {
		m := after(time.Minute, "")
		m.UniqueKey = fmt.Sprint(n)
		return u.c.send("jobs", m)[0].Status
	}
	stored := 0
	for n := range 5 * share {
		if sendNew(n) == protocol.OK {
			stored++
		}
		u.advance(2 * time.Second)
	}
	if stored < share || stored > 2*share {
		t.Fatalf("%d delayed jobs have got keys, with room for %d", stored, share)
	}
	u.advance(time.Minute)
	u.c.drainAll(u.c.register("g", "worker").Session, "jobs")
	u.advance(time.Second)
	if status := sendNew(-1); status != protocol.OK {
		t.Errorf("after the jobs have ended, a new key gets %s", status)
	}
}

func TestKeysOfAShortenedTimeAreEvictedBeforeOlderOnes(t *testing.T) {
	u := newTimedRig(t, protocol.UniqueUntilWindow, protocol.MaxUniqueForMs, func(o *Options) { o.Limits.UniqueKeys = 10 })
	u.free("at first")
	u.c.ok(protocol.OpUpdateTopic, 0, &protocol.UpdateTopicRequest{Name: "jobs", UniqueKeyMs: 1000}, nil)
	for n := range 20 {
		u.c.wantStored("a key after those before it have expired", "jobs", keyed(fmt.Sprint(n), ""))
		u.advance(time.Second)
	}
	u.staysTaken("at the end", codec.Message{})
}
