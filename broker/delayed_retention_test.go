package broker

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/retention"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// TestFarMessagesSurviveRetention: their segment goes, they are moved; they can be recalled and rescheduled by the handle that SEND gave, and are delivered
// with the id and the time of birth that they had.
func TestFarMessagesSurviveRetention(t *testing.T) {
	r := newRig(t, func(o *Options) { o.SegmentBytes = 256 << 10 })
	c := r.dial()
	born := r.clock.wall
	sent := c.send("jobs", after(300*time.Hour, "a"), after(300*time.Hour, "b"), after(300*time.Hour, "c"), after(301*time.Hour, "d"))
	gone := c.send("gone", after(300*time.Hour, "x"))
	c.ok(protocol.OpPurgeTopic, 0, &protocol.NameRequest{Name: "gone"}, nil)
	for range 3 {
		r.fillAndRetire(2)
		if first, _ := r.e.node.State.Delayed.InSegment(0); first != 0 {
			t.Fatalf("%d are pending in a segment that is gone", first)
		}
	}
	r.restart()
	c = r.dial()
	if res := c.recall("jobs", refOf(sent[1]))[0]; res.Status != protocol.OK {
		t.Fatalf("recall of a message that was moved: %+v", res)
	}
	if res := c.recall("jobs", refOf(sent[1]))[0]; res.Status == protocol.OK {
		t.Fatalf("recalled twice: %+v", res)
	}
	if res := c.recall("gone", refOf(gone[0]))[0]; res.Status == protocol.OK {
		t.Fatalf("recalled after its topic was emptied: %+v", res)
	}
	if res := c.reschedule("jobs", refOf(sent[2]), 290*time.Hour); res.Status != protocol.OK {
		t.Fatalf("reschedule of a message that was moved: %+v", res)
	}
	left := 301*time.Hour - r.clock.wall.Sub(born)
	r.clock.add(left)
	r.advance(time.Second)
	s := c.register("g", "a").Session
	r.commit()
	p := c.pop(popRequest(s, "jobs", 10))
	if len(p.Rows) != 2 {
		t.Fatalf("%d messages", len(p.Rows))
	}
	for i := range p.Rows {
		h, assigned, _, err := codec.ReadRecord(p.Record(i))
		if err != nil {
			t.Fatal(err)
		}
		if place := codec.ParseMessagePlace(assigned); place.ID != sent[3*i].MessageID && place.ID != sent[3-3*i].MessageID || h.Born() != born.UnixMilli() {
			t.Fatalf("%+v, born %d, sent at %d", place, h.Born(), born.UnixMilli())
		}
	}
	if res := c.recall("jobs", refOf(sent[0]))[0]; res.Status != protocol.AlreadyDelivered {
		t.Errorf("too late: %+v", res)
	}
}

// TestWhatBecameVisibleLateStaysAsLongAsOthers: a segment goes when it is old, and a message from it that became
// visible later stays until it is as old as messages have to be.
func TestWhatBecameVisibleLateStaysAsLongAsOthers(t *testing.T) {
	r := newRig(t, func(o *Options) { o.SegmentBytes = 256 << 10 })
	c := r.dial()
	m := after(70*time.Hour, "late")
	m.Key = "one"
	res := c.send("jobs", m)[0]
	r.fill(c, "old", 2)
	r.cover()
	r.clock.add(70 * time.Hour)
	r.advance(time.Second)
	c.send("jobs", codec.Message{Key: "one", Body: []byte("now")})
	r.fill(c, "old", 2)
	r.cover()
	r.pass(3 * time.Hour) // the segment is 73 h old
	first := r.e.Log().First()
	if first == mmaplog.FirstPosition {
		t.Fatal("the segment stays for one message")
	}
	r.restart()
	c = r.dial()
	if got := c.bodies("jobs"); len(got) != 2 || got[0] != "late" {
		t.Fatalf("got %v", got)
	}
	r.cover()
	r.pass(70 * time.Hour)
	if r.e.Log().First() == first {
		t.Fatal("the segment with the copy stays")
	}
	if slot, _ := r.e.node.State.Topics.QueueSlot(1, res.Queue); r.e.node.State.Topics.Queue(slot).Begin == 0 {
		t.Fatal("the queue begins with a message that is gone")
	}
	r.restart()
}

// TestUnsettledLateMessagesAreCopied: a delivered message that somebody still holds when its segment goes is copied like any other.
func TestUnsettledLateMessagesAreCopied(t *testing.T) {
	r := newRig(t, func(o *Options) { o.SegmentBytes = 256 << 10 })
	c := r.dial()
	c.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: protocol.GroupRules{HoldMs: protocol.HoldForever, BackOff: protocol.BackOffNone}}, nil)
	c.send("jobs", after(time.Second, "held"))
	r.fill(c, "old", 2)
	r.advance(2 * time.Second)
	r.commit()
	s := c.register("g", "a").Session
	p := c.pop(popRequest(s, "jobs", 1))
	id := codec.ParseMessagePlace(p.Record(0)[codec.HeaderBytes:]).ID
	head := codec.ParseHeader(p.Record(0))
	born := head.Born()
	r.cover()
	r.pass(80 * time.Hour)
	if r.e.Log().First() == mmaplog.FirstPosition {
		t.Fatal("nothing was removed")
	}
	r.restart()
	c = r.dial()
	r.advance(time.Minute)
	r.commit()
	s = c.register("g", "b").Session
	p = c.pop(popRequest(s, "jobs", 1))
	if len(p.Rows) != 1 || c.bodyOf(&p, 0) != "held" {
		t.Fatalf("%d messages", len(p.Rows))
	}
	if h := codec.ParseHeader(p.Record(0)); codec.ParseMessagePlace(p.Record(0)[codec.HeaderBytes:]).ID != id || h.Born() != born {
		t.Fatalf("%+v", h)
	}
}

func firstWords(bodies []string) (list []string) {
	for _, b := range bodies {
		list = append(list, strings.Fields(b)[0])
	}
	return list
}

// TestALateMessageTakesNothingAlong: to make room the oldest segments go and nothing else, also when a message that lay in them became
// visible late, behind those of newer ones.
func TestALateMessageTakesNothingAlong(t *testing.T) {
	for name, policy := range map[string]Retention{
		"size": {Bytes: 8 * lateSegment}, "hard limit": {HardBytes: 8 * lateSegment},
	} {
		t.Run(name, func(t *testing.T) {
			begins := map[bool]uint64{}
			for _, late := range []bool{false, true} {
				// Given a log that is over its size by a little, with a late message or without,
				r, c := lateRig(t, policy, late)
				r.advance(2 * time.Second)
				at := slices.Index(c.peekAll("q"), "late")
				r.fillNumbered(c, 5)
				r.cover()
				r.pass(2 * retention.ReviewEveryMs * time.Millisecond)
				if r.e.Log().First() == mmaplog.FirstPosition {
					t.Fatalf("nothing was removed: %s", r.e.leader().Retention.Held())
				}
				// then the queue begins at the same place; nobody needed the late message, and it is gone.
				begin, next := r.offsets("q")
				begins[late] = begin
				var want []string
				for offset := begin; offset < next; offset++ {
					if !late || offset != uint64(at) {
						want = append(want, fmt.Sprint(offset))
					}
				}
				r.restart()
				c = r.dial()
				r.want(c.peekAll("q"), want...)
				// A new group is given all others, and has lost nothing.
				r.want(firstWords(c.bodies("q")), want...)
				if n := c.stat("messages_dropped"); n != 0 {
					t.Fatalf("late %t, %d dropped", late, n)
				}
			}
			if begins[true] != begins[false] || begins[true] == 0 {
				t.Fatalf("the queue begins at %d, without a late message at %d", begins[true], begins[false])
			}
		})
	}
}

// TestALateMessageIsKeptForWhoeverNeedsIt: its segment goes when it has been visible for a moment, before a group has come to it, or while it holds it.
func TestALateMessageIsKeptForWhoeverNeedsIt(t *testing.T) {
	for name, policy := range map[string]Retention{
		"size": {Bytes: 8 * lateSegment}, "hard limit": {HardBytes: 8 * lateSegment},
	} {
		for _, held := range []bool{false, true} {
			t.Run(fmt.Sprint(name, " held ", held), func(t *testing.T) {
				// Given a group that has settled everything else of the old segments,
				r, c := lateRig(t, policy, true)
				c.bodies("q")
				r.fillNumbered(c, 5)
				c.bodies("q")
				r.advance(2 * time.Second)
				r.commit()
				s := c.register("g", "holder").Session
				var receipt []byte
				if held {
					p := c.pop(popRequest(s, "q", 1))
					receipt = receipts(&p)[0]
				}
				c.sendBodies("q", "newest")
				r.cover()
				// when they go,
				r.beatFor(c, s, 2*retention.ReviewEveryMs*time.Millisecond)
				if r.e.Log().First() == mmaplog.FirstPosition {
					t.Fatalf("nothing was removed: %s", r.e.leader().Retention.Held())
				}
				r.restart()
				c = r.dial()
				// then it is settled by the receipt of before, or comes in its place; once.
				want := []string{"late", "newest"}
				if held {
					want = want[1:]
					if res := c.ack(s, receipt)[0]; res.Status != protocol.OK {
						t.Fatalf("%+v", res)
					}
				} else if got := c.peekAll("q"); !slices.Equal(got[len(got)-2:], want) {
					t.Fatalf("PEEK gives %v", got)
				}
				r.want(c.bodies("q"), want...)
				if n := c.stat("messages_dropped"); n != 0 {
					t.Fatalf("%d dropped", n)
				}
			})
		}
	}
}

// TestMovingPendingMessagesComesToAnEnd: delayed messages are much of what the hard limit allows, or more. Then moving them makes the log no shorter,
// however often it is done.
func TestMovingPendingMessagesComesToAnEnd(t *testing.T) {
	t.Parallel()
	for _, segments := range []uint64{3, 5, 6, 7, 10} {
		t.Run(fmt.Sprint(segments), func(t *testing.T) {
			r := newRig(t, func(o *Options) { o.SegmentBytes, o.Retention = lateSegment, Retention{HardBytes: 8 * lateSegment} })
			c := r.dial()
			sent := uint64(0)
			for ; r.e.node.State.Delayed.Bytes() < segments*lateSegment; sent++ {
				c.send("q", after(time.Hour, strings.Repeat("x", 8000)))
			}
			if before, after := r.reviews(10), r.reviews(5); after != before {
				t.Fatalf("of %d messages %d were moved, then %d more", sent, before, after-before)
			}
			// None is lost by it, and when they have been delivered the log becomes as short as it has to be.
			if n := c.stat("delay_pending"); n != sent {
				t.Fatalf("%d are pending of %d", n, sent)
			}
			r.clock.addMono(time.Hour)
			r.advance(time.Second)
			r.reviews(3)
			// On a busy machine, a review may move only one segment.
			for first := uint64(0); first != r.e.Log().First(); r.reviews(1) {
				first = r.e.Log().First()
			}
			if n := r.e.node.Log.Stats().Segments; n > 8 {
				t.Fatalf("%d segments are left: %s", n, r.e.leader().Retention.Held())
			}
		})
	}
}

// TestMovingUnderASmallLimitComesToAnEnd: the limit is less than the segments that there are at least beside what is pending.
func TestMovingUnderASmallLimitComesToAnEnd(t *testing.T) {
	t.Parallel()
	step := testsize.Choose(3, 3, 1) // of the cases one in so many is tried
	n := testsize.Rand(t).IntN(step)
	for _, limit := range []int64{2, 4} {
		for quarters := uint64(3); quarters <= 9; quarters++ {
			for name, policy := range map[string]Retention{
				"size": {Bytes: limit * lateSegment}, "hard limit": {HardBytes: limit * lateSegment},
			} {
				if n++; n%step > 0 {
					continue
				}
				r := newRig(t, func(o *Options) { o.SegmentBytes, o.Retention = lateSegment, policy })
				c := r.dial()
				for r.e.node.State.Delayed.Bytes() < quarters*lateSegment/4 {
					c.send("q", after(time.Hour, strings.Repeat("x", 4000)))
				}
				r.fill(c, "now", 3)
				if before, after := r.reviews(10), r.reviews(4); after != before {
					t.Errorf("%s of %d segments, %d quarters of one are pending: %d were moved, then %d more", name, limit, quarters, before, after-before)
				}
			}
		}
	}
}

// TestAHardLimitBelowWhatIsPendingBoundsTheLog: it cannot be kept then, and the log is as long as without it, not longer.
func TestAHardLimitBelowWhatIsPendingBoundsTheLog(t *testing.T) {
	t.Parallel()
	r := newRig(t, func(o *Options) { o.SegmentBytes, o.Retention = lateSegment, Retention{HardBytes: 4 * lateSegment} })
	c := r.dial()
	for r.e.node.State.Delayed.Bytes() < 6*lateSegment {
		c.send("q", after(time.Hour, strings.Repeat("x", 8000)))
	}
	for range 5 {
		r.fill(c, "now", 10)
		r.cover()
		r.pass(retention.ReviewEveryMs * time.Millisecond)
	}
	if n := r.e.node.Log.Stats().Segments; n > 2*6+2 {
		t.Errorf("%d segments, of which 6 are pending messages: %s", n, r.e.leader().Retention.Held())
	}
}

// TestADelayedMessageThatCannotBeMovedIsGone: its record is damaged when its segment goes. Nothing is known of it any more; its neighbour was moved.
func TestADelayedMessageThatCannotBeMovedIsGone(t *testing.T) {
	r := newRig(t, func(o *Options) { o.SegmentBytes = lateSegment })
	c := r.dial()
	sent := c.send("q", after(1000*time.Hour, "damaged"), after(1000*time.Hour, "whole"))
	r.fill(c, "old", 3)
	r.cover()
	if err := r.e.Close(); err != nil {
		t.Fatal(err)
	}
	_, position := codec.MessageID(sent[0].MessageID).Birth()
	path := filepath.Join(r.o.Dir, "log", fmt.Sprintf("%020d.log", 0))
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	b[position+codec.HeaderBytes+codec.DelayedAssignedBytes] ^= 1
	if err := os.WriteFile(path, b, 0o644); err != nil {
		t.Fatal(err)
	}
	r.open()
	c = r.dial()
	r.pass(retention.DefaultAge + time.Hour)
	if r.e.Log().First() == mmaplog.FirstPosition || c.stat("delay_pending") != 1 {
		t.Fatalf("%d are pending, the log begins at %d: %s", c.stat("delay_pending"), r.e.Log().First(), r.e.leader().Retention.Held())
	}
	for i, want := range []protocol.Status{protocol.HandleNotFound, protocol.OK} {
		if res := c.recall("q", refOf(sent[i]))[0]; res.Status != want {
			t.Errorf("message %d: %+v, want %s", i, res, want)
		}
	}
}

// TestNothingIsLostToMakeRoom: random histories of delayed messages and others in a log that is always over its size, which a group reads with pauses, leases that
// it gives back, and restarts. Each message comes to it, and none again after its ack.
func TestNothingIsLostToMakeRoom(t *testing.T) {
	t.Parallel()
	trials := testsize.Choose(2, 3, 6)
	seed := cmp.Or(*seedFlag, testsize.Seed())
	for i := range trials {
		t.Run(fmt.Sprint("seed ", seed+uint64(i)), func(t *testing.T) {
			rnd := rand.New(rand.NewPCG(seed+uint64(i), 0))
			r := newRig(t, func(o *Options) { o.SegmentBytes, o.Retention = lateSegment, Retention{Bytes: 4 * lateSegment} })
			c := r.dial()
			c.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: protocol.GroupRules{HoldMs: protocol.HoldForever, BackOff: protocol.BackOffNone}}, nil)
			c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "q", Queues: 2}, nil)
			sent, acked := 0, map[string]bool{}
			read := func(most int) (n int) {
				s := c.register("g", "reader").Session
				r.commit()
				p := c.pop(popRequest(s, "q", most))
				for i := range p.Rows {
					body := strings.Fields(c.bodyOf(&p, i))[0]
					if acked[body] {
						t.Fatalf("message %s comes again", body)
					}
					if rnd.IntN(4) > 0 || most == 256 {
						acked[body] = true
						c.ack(s, p.Rows[i].Receipt)
					}
				}
				c.ok(protocol.OpUnregister, 0, &protocol.UnregisterRequest{Session: s}, nil)
				return len(p.Rows)
			}
			read(1) // subscribes
			for range 250 {
				switch rnd.IntN(10) {
				case 0:
					r.cover()
					r.pass(retention.ReviewEveryMs * time.Millisecond)
				case 1:
					if rnd.IntN(4) == 0 {
						r.restart()
						c = r.dial()
					}
				case 2, 3, 4:
					read(1 + rnd.IntN(40))
				default:
					for range 1 + rnd.IntN(8) {
						m := codec.Message{Body: fmt.Append(nil, sent, " ", strings.Repeat("x", rnd.IntN(4000)))}
						if rnd.IntN(2) == 0 {
							m.Delayed, m.DeliverAt = true, uint64(1+rnd.IntN(60_000))
						}
						c.send("q", m)
						sent++
					}
				}
				r.advance(time.Duration(rnd.IntN(1000)) * time.Millisecond)
			}
			r.advance(time.Minute)
			for read(256) > 0 {
			}
			if len(acked) != sent || r.e.node.Stats.Dropped.Load() > 0 {
				t.Fatalf("%d of %d messages came, %d were dropped", len(acked), sent, r.e.node.Stats.Dropped.Load())
			}
			if r.e.Log().First() == mmaplog.FirstPosition {
				t.Fatalf("nothing was removed: %s", r.e.leader().Retention.Held())
			}
		})
	}
}

// TestDelayedMessagesDoNotKeepTheLog: with a retention of a minute and delays of up to twenty, the log is as long as
// without delays, but for what is delayed. A delayed message stays for the retention after it became visible, like
// any other.
func TestDelayedMessagesDoNotKeepTheLog(t *testing.T) {
	t.Parallel()
	const age = time.Minute
	seed := cmp.Or(*seedFlag, testsize.Seed())
	t.Log("seed", seed)
	longest := map[bool]int{}
	for _, delays := range []bool{false, true} {
		rnd := rand.New(rand.NewPCG(seed, 0))
		r := newRig(t, func(o *Options) { o.SegmentBytes, o.Retention = lateSegment, Retention{Age: age} })
		c := r.dial()
		c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "q", Queues: 1}, nil)
		due := map[string]time.Duration{} // when a delayed message became visible, by its body
		body := strings.Repeat("x", 2000)
		for step := range 40 * 60 / 5 { // 40 minutes in steps of 5 s: a segment in 20 s
			for i := range 8 {
				m := codec.Message{Body: []byte(body)}
				if delays && rnd.IntN(50) == 0 {
					name, delay := fmt.Sprint("late-", step, "-", i), 1+rnd.IntN(20*60)
					m = after(time.Duration(delay)*time.Second, name+" "+body)
					due[name] = r.clock.mono + time.Duration(delay)*time.Second
				}
				c.send("q", m)
			}
			r.advance(5 * time.Second)
			if step%4 == 0 {
				r.cover()
				r.clean()
				r.commit()
			}
			if step > 20*60/5 {
				longest[delays] = max(longest[delays], r.e.Log().Stats().Segments)
			}
			if step%24 == 0 {
				seen := c.peekAll("q")
				for name, at := range due {
					if age := r.clock.mono - at; age > 0 && age < time.Minute && !slices.Contains(seen, name) {
						t.Fatalf("%s is gone %v after it became visible", name, age)
					}
				}
			}
		}
		if delays && len(due) == 0 {
			t.Fatal("nothing was delayed")
		}
		t.Logf("delays %t: at most %d segments, %d messages copied", delays, longest[delays], r.copied())
	}
	if longest[true] > longest[false]+3 {
		t.Errorf("%d segments with delays, %d without", longest[true], longest[false])
	}
}
