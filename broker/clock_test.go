package broker

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/retention"
	"github.com/leasemq/leasemq/internal/testing/logtest"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// clockSteps are two hours by which somebody sets the wall clock.
var clockSteps = map[string]time.Duration{"forward": 2 * time.Hour, "back": -2 * time.Hour}

// TestAClockThatIsPutRightMovesNoDelay: whether the broker sees it or not, and is started again or not, an hour is an
// hour, and a unique key holds for it.
func TestAClockThatIsPutRightMovesNoDelay(t *testing.T) {
	t.Parallel()
	testsize.NeedTime(t)
	for name, step := range clockSteps {
		for _, when := range []string{"while the broker runs", "while it is down", "while the machine is down"} {
			if when == "while the machine is down" && step > 0 {
				continue // nothing tells that from time that has passed
			}
			t.Run(name+" "+when, func(t *testing.T) {
				r, m := machineRig(t, nil)
				c := r.dial()
				c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 1, UniqueKeyMs: uint32(time.Hour.Milliseconds())}, nil)
				c.send("jobs", after(time.Hour, "an hour"))
				first := c.send("jobs", keyed("k", "once"))[0]
				r.advance(time.Minute)
				switch when {
				case "while the broker runs":
					r.clock.addWall(step)
					r.advance(time.Second)
					r.restart()
				default:
					r.commit()
					r.e.Abort()
					r.clock.addWall(step)
					if when == "while the machine is down" {
						m.boot[0]++
					}
					r.open()
				}
				c = r.dial()
				r.advance(58 * time.Minute)
				r.want(c.bodies("jobs"), "once")
				if res := c.send("jobs", keyed("k", "twice"))[0]; res.MessageID != first.MessageID {
					t.Errorf("it was stored again: %+v, %+v", first, res)
				}
				r.restart() // another one changes nothing
				c = r.dial()
				r.advance(time.Minute)
				if when == "while the machine is down" {
					r.advance(time.Minute) // between the newest record and the end of the broker
				}
				r.want(c.bodies("jobs"), "an hour")
				if res := c.send("jobs", keyed("k", "again"))[0]; res.MessageID == first.MessageID {
					t.Error("the key still holds after more than an hour")
				}
			})
		}
	}
}

// TestTimeWithoutABroker counts for delays, whether the machine ran on or was started again; so does time that it slept
// through, for which no lease is shortened.
func TestTimeWithoutABroker(t *testing.T) {
	for _, how := range []string{"same boot", "another boot", "asleep"} {
		t.Run(how, func(t *testing.T) {
			r, m := machineRig(t, nil)
			c := r.dial()
			s := c.register("g", "a").Session
			c.sendBodies("jobs", "held")
			r.commit()
			p := c.pop(popRequest(s, "jobs", 1))
			c.send("jobs", after(3*time.Hour, "later"))
			if how == "asleep" {
				m.sleep(3*time.Hour - time.Second)
			} else {
				r.commit()
				r.e.Abort()
				r.clock.add(3*time.Hour - time.Second)
				if how == "another boot" {
					m.boot, m.slept = [16]byte{2}, -time.Hour
				}
				r.open()
				c = r.dial()
			}
			r.advance(750 * time.Millisecond)
			r.commit()
			if q := c.pop(popRequest(s, "jobs", 10)); len(q.Rows) != 0 {
				t.Fatalf("%d messages too early", len(q.Rows))
			}
			r.advance(250 * time.Millisecond)
			r.commit()
			if q := c.pop(popRequest(s, "jobs", 10)); len(q.Rows) != 1 || c.bodyOf(&q, 0) != "later" {
				t.Fatalf("%d messages when one is due", len(q.Rows))
			}
			if res := c.ack(s, receipts(&p)...); res[0].Status != protocol.OK {
				t.Errorf("the lease is over: %+v", res[0])
			}
		})
	}
}

// TestPeopleSeeWallTime: when the wall clock was put right, all times that are told are by the right one.
func TestPeopleSeeWallTime(t *testing.T) {
	for name, step := range clockSteps {
		t.Run(name, func(t *testing.T) {
			r, _ := machineRig(t, nil)
			c := r.dial()
			sent := c.send("jobs", codec.Message{Body: []byte("now")}, after(time.Hour, "later"), at(r.clock.wall.Add(24*time.Hour), "tomorrow"))
			tomorrow := r.clock.wall.Add(24 * time.Hour)
			r.clock.addWall(step)
			born := r.clock.wall // by the right clock
			r.advance(time.Second)
			r.restart()
			c = r.dial()
			s := c.register("g", "a").Session
			r.commit()

			var list protocol.ListDelayedAnswer
			c.ok(protocol.OpListDelayed, 0, &protocol.ListDelayedRequest{Topic: "jobs", FromMs: uint64(born.Add(time.Hour).UnixMilli()), Max: 10}, &list)
			if len(list.Rows) != 2 || list.Rows[0].DueMs != uint64(born.Add(time.Hour).UnixMilli()) || list.Rows[0].BornMs != uint64(born.UnixMilli()) ||
				list.Rows[1].DueMs != uint64(tomorrow.UnixMilli()) {
				t.Errorf("the list has %+v, born at %d", list.Rows, born.UnixMilli())
			}
			c.ok(protocol.OpListDelayed, 0, &protocol.ListDelayedRequest{Topic: "jobs", FromMs: uint64(born.Add(time.Hour).UnixMilli()) + 1, Max: 10}, &list)
			if len(list.Rows) != 1 {
				t.Errorf("%d are due behind the first", len(list.Rows))
			}
			p := c.pop(popRequest(s, "jobs", 10))
			var peeked protocol.PeekAnswer
			for q := range uint16(8) {
				c.ok(protocol.OpPeek, 0, &protocol.PeekRequest{Topic: "jobs", Queue: q, Max: 10}, &peeked)
				if len(peeked.Rows) > 0 {
					break
				}
			}
			for what, record := range map[string][]byte{"pop": p.Record(0), "peek": peeked.Record(0)} {
				if h, _, _, err := codec.ReadRecord(record); err != nil || h.Born() != born.UnixMilli() {
					t.Errorf("%s says %d, want %d: %v", what, h.Born(), born.UnixMilli(), err)
				}
			}
			moved := c.reschedule("jobs", refOf(sent[1]), time.Minute)
			if want := r.clock.wall.Add(time.Minute).UnixMilli(); moved.AtMs != uint64(want) {
				t.Errorf("it was moved to %d, want %d", moved.AtMs, want)
			}
			r.advance(time.Minute)
			r.commit()
			ref := protocol.DelayRef{Handle: moved.Handle, MessageID: sent[1].MessageID}
			if res := c.recall("jobs", ref)[0]; res.Status != protocol.AlreadyDelivered || res.AtMs != uint64(r.clock.wall.UnixMilli()) {
				t.Errorf("it was delivered at %d (%s), want %d", res.AtMs, res.Status, r.clock.wall.UnixMilli())
			}
		})
	}
}

// TestALargeJumpIsFollowedByCalm: it is logged with its size, and what is old by it stays for ten minutes. A clock that
// is set makes nothing old.
func TestALargeJumpIsFollowedByCalm(t *testing.T) {
	t.Parallel()
	for _, how := range []string{"start", "sleep", "set"} {
		t.Run(how, func(t *testing.T) {
			var lines logtest.Buffer
			r, m := machineRig(t, func(o *Options) {
				o.SegmentBytes = 64 << 10
				o.Logger = slog.New(slog.NewTextHandler(&lines, nil))
			})
			r.fill(r.dial(), "jobs", 3)
			r.cover()
			days := retention.DefaultAge + time.Hour
			switch how {
			case "sleep":
				m.sleep(days)
				r.advance(time.Second)
			case "set":
				r.clock.addWall(days)
				r.advance(time.Second)
			default:
				r.commit()
				r.e.Abort()
				m.boot[0]++
				r.clock.addWall(days)
				r.open()
			}
			r.pass(journal.CalmTime - 2*time.Minute)
			if !strings.Contains(lines.String(), days.String()) {
				t.Errorf("the size of the jump is not in\n%s", lines.String())
			}
			if r.e.Log().First() != mmaplog.FirstPosition {
				t.Fatal("old messages are gone")
			}
			r.pass(3 * time.Minute)
			r.pass(2 * retention.ReviewEveryMs * time.Millisecond)
			if gone := r.e.Log().First() != mmaplog.FirstPosition; gone == (how == "set") {
				t.Errorf("old messages are gone: %t: %s", gone, r.e.leader().Retention.Held())
			}
		})
	}
}

// TestCalmOutlivesARestart: who sees that the clock was wrong puts it right and starts the broker again.
func TestCalmOutlivesARestart(t *testing.T) {
	r, m := machineRig(t, func(o *Options) { o.SegmentBytes = 64 << 10 })
	r.fill(r.dial(), "jobs", 3)
	r.cover()
	r.commit()
	r.e.Abort()
	m.boot[0]++
	r.clock.addWall(retention.DefaultAge + time.Hour)
	r.open()
	r.pass(time.Minute)
	r.clock.addWall(-retention.DefaultAge - time.Hour)
	r.advance(time.Second)
	r.restart()
	r.pass(journal.CalmTime - 3*time.Minute)
	r.pass(2 * retention.ReviewEveryMs * time.Millisecond)
	if r.e.Log().First() != mmaplog.FirstPosition {
		t.Fatal("old messages are gone")
	}
	r.pass(2 * time.Minute)
	r.pass(2 * retention.ReviewEveryMs * time.Millisecond)
	if r.e.Log().First() == mmaplog.FirstPosition {
		t.Error("old messages stay")
	}
}

func TestRestartWithoutAJumpHasNoCalm(t *testing.T) {
	r, _ := machineRig(t, func(o *Options) { o.SegmentBytes, o.Retention.Age = 64<<10, time.Second })
	r.fill(r.dial(), "jobs", 3)
	r.cover()
	r.commit()
	r.restart()
	r.pass(time.Minute)
	r.pass(2 * retention.ReviewEveryMs * time.Millisecond)
	if r.e.Log().First() == mmaplog.FirstPosition {
		t.Error("old messages stay after an ordinary restart")
	}
}

// TestAMessageIsBornWhenItIsSent: to the millisecond, however long ago the lease clock moved, which that does not
// change; and never before the message that was stored before it.
func TestAMessageIsBornWhenItIsSent(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 1}, nil)
	var want []int64
	leaseMs := int64(-1)
	for range 5 {
		r.clock.addMono(49 * time.Millisecond) // without a tick
		r.clock.addWall(49 * time.Millisecond)
		want = append(want, r.clock.wall.UnixMilli())
		c.sendBodies("jobs", "x")
		c.send("jobs", after(time.Hour, "later"))
	}
	r.commit()
	var a protocol.PeekAnswer
	c.ok(protocol.OpPeek, 0, &protocol.PeekRequest{Topic: "jobs", Max: 10}, &a)
	var list protocol.ListDelayedAnswer
	c.ok(protocol.OpListDelayed, 0, &protocol.ListDelayedRequest{Topic: "jobs", Max: 10}, &list)
	if len(a.Rows) != len(want) || len(list.Rows) != len(want) {
		t.Fatalf("%d messages, %d delayed ones", len(a.Rows), len(list.Rows))
	}
	for i, at := range want {
		h, _, _, err := codec.ReadRecord(a.Record(i))
		if err != nil {
			t.Fatal(err)
		}
		if h.Born() != at || list.Rows[i].BornMs != uint64(at) {
			t.Errorf("message %d: born %d ms after it was sent, the delayed one %d ms", i, h.Born()-at, int64(list.Rows[i].BornMs)-at)
		}
		if leaseMs >= 0 && h.LeaseMs != leaseMs {
			t.Errorf("message %d: the lease clock went from %d to %d without a tick", i, leaseMs, h.LeaseMs)
		}
		leaseMs = h.LeaseMs
	}
}
