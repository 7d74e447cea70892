package broker

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/leasemq/internal/testing/crashfs"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/internal/testing/testwait"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// delayedTold is a delayed message and what its sender was told.
type delayedTold struct {
	body     string
	ref      protocol.DelayRef
	due      time.Duration // on the test's clock, not before
	stored   bool          // the send was answered OK
	recalled bool          // a recall was answered OK
	asked    bool          // a recall was not answered
	late     bool          // a recall was told that it was delivered
}

// delayTrial is a trial of delayed messages only: under `always`, so that everything that was answered has to be there.
type delayTrial struct {
	*trial
	list []*delayedTold
}

// TestDelayedMessagesOverCrashes runs random histories of delayed messages on a disk that stops somewhere in each life of the broker: the log, the snapshots and
// the files of their index lie on it. In the end each message whose send was answered is in its queue once, or was recalled; what a recall was told
// is true; none was visible early.
func TestDelayedMessagesOverCrashes(t *testing.T) {
	trials := testsize.Choose(4, 5, 15)
	seed := cmp.Or(*seedFlag, testsize.Seed())
	for _, io := range []mmaplog.IOMode{mmaplog.IOStaged, mmaplog.IOMapped} {
		t.Run(fmt.Sprint(io), func(t *testing.T) {
			t.Parallel()
			for i := range trials {
				runTrial(t, seed+uint64(i), func(t *testing.T, seed uint64) {
					x := &delayTrial{trial: newTrial(t, seed, io, mmaplog.SyncAlways)}
					x.o.Retention = Retention{Age: -1}
					for range 5 {
						x.disk.FreezeAt(1 + x.rnd.IntN(250))
						x.life(40)
					}
					x.lastLife()
				})
			}
		})
	}
}

func (x *delayTrial) life(steps int) {
	x.t.Helper()
	if err := x.begin(); err != nil {
		if !strings.Contains(err.Error(), crashfs.ErrFrozen.Error()) {
			x.t.Fatalf("start: %v", err)
		}
		x.crash()
		return
	}
	for range steps {
		if x.stop || x.disk.Frozen() {
			break
		}
		x.step()
	}
	x.disk.Freeze()
	x.end()
	x.crash()
}

func (x *delayTrial) step() {
	switch x.rnd.IntN(8) {
	case 0, 1, 2:
		x.sendLater()
	case 3:
		_, _ = x.e.Snapshot() // the disk may stop
	case 4:
		_ = x.e.node.Delays.Index.Work(x.t.Context())
	case 5:
		x.recallSome()
	default:
		x.advance(time.Duration(x.rnd.IntN(1500)) * time.Millisecond)
	}
}

// sendLater sends delayed messages.
func (x *delayTrial) sendLater() {
	req := protocol.SendRequest{Topic: "later", Queue: protocol.AnyQueue}
	var some []*delayedTold
	for range 1 + x.rnd.IntN(6) {
		x.bodies++
		d := time.Duration(1+x.rnd.IntN(6000)) * time.Millisecond
		m := &delayedTold{body: fmt.Sprint(x.bodies, " ", strings.Repeat("x", x.rnd.IntN(500))), due: x.clock.mono + d}
		message := after(d, m.body)
		if x.rnd.IntN(3) == 0 {
			message = at(x.clock.wall.Add(d), m.body)
		}
		b, err := message.Append(nil)
		if err != nil {
			x.t.Fatal(err)
		}
		req.Messages = append(req.Messages, b)
		some = append(some, m)
	}
	x.list = append(x.list, some...)
	a, ok := x.ask(protocol.OpSend, protocol.FlagCreate, &req)
	if !ok {
		return
	}
	var res protocol.SendAnswer
	if err := res.Decode(a.body); err != nil || a.Status != protocol.OK {
		x.t.Fatalf("send: %s, %v", a.Status, err)
	}
	for i, r := range res.Results {
		if r.Status != protocol.OK || r.Handle == 0 {
			x.t.Fatalf("send: %+v", r)
		}
		some[i].ref, some[i].stored = refOf(r), true
	}
}

// recallSome recalls messages, whatever has become of them.
func (x *delayTrial) recallSome() {
	for range 3 {
		if len(x.list) == 0 {
			return
		}
		m := x.list[x.rnd.IntN(len(x.list))]
		if !m.stored {
			continue
		}
		was := m.asked
		m.asked = true
		a, ok := x.ask(protocol.OpRecall, 0, &protocol.RecallRequest{Topic: "later", Entries: []protocol.DelayRef{m.ref}})
		if !ok {
			return
		}
		var res protocol.DelayAnswer
		if err := res.Decode(a.body); err != nil || a.Status != protocol.OK {
			x.t.Fatalf("recall: %s, %v", a.Status, err)
		}
		m.asked = was
		switch r := res.Results[0]; {
		case r.Status == protocol.OK && !m.recalled && !m.late:
			m.recalled = true
		case r.Status == protocol.AlreadyDelivered && !m.recalled:
			if m.late = true; x.clock.mono < m.due {
				x.t.Fatalf("%.20q was delivered at %v, it is due at %v", m.body, x.clock.mono, m.due)
			}
		case r.Status == protocol.NotPending && (m.recalled || m.asked) && !m.late:
			m.recalled = true
		case r.Status == protocol.StoreFailed:
			x.stop = true
			return
		default:
			x.t.Fatalf("recall of %.20q: %+v, known is %+v", m.body, r, m)
		}
	}
}

// lastLife lets everything become visible, and looks what there is.
func (x *delayTrial) lastLife() {
	x.t.Helper()
	x.disk.FreezeAt(0)
	if err := x.begin(); err != nil {
		x.t.Fatalf("last start: %v", err)
	}
	x.advance(10 * time.Second)
	x.commit()
	if n := x.c.stat("delay_pending"); n != 0 {
		x.t.Fatalf("%d are still pending", n)
	}
	count := map[string]int{}
	if x.e.node.State.Topics.Count() > 0 {
		for q := range uint16(defaultQueues) {
			x.c.bodiesIn("later", q, func(body string) { count[body]++ })
		}
	}
	for _, m := range x.list {
		n := count[m.body]
		switch {
		case n > 1, m.recalled && n > 0, m.late && n == 0, m.stored && !m.recalled && !m.asked && n == 0:
			x.t.Fatalf("%.20q is there %d times, known is %+v", m.body, n, m)
		}
	}
	if err := x.e.Check(); err != nil {
		x.t.Fatal(err)
	}
	if err := x.e.Close(); err != nil {
		x.t.Fatal(err)
	}
}

// gate holds deliveries up, of any run, between the moment at which they were taken and their record.
type gate struct {
	mu    sync.Mutex
	shut  bool
	stuck []chan struct{}
	seen  atomic.Int64 // deliveries that were held up
}

func (g *gate) pass() {
	g.mu.Lock()
	if !g.shut {
		g.mu.Unlock()
		return
	}
	open := make(chan struct{})
	g.stuck = append(g.stuck, open)
	g.seen.Add(1)
	g.mu.Unlock()
	<-open
}

// set shuts the gate for deliveries to come.
func (g *gate) set(shut bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.shut = shut
}

// release lets some of those that are held up go on, in any order.
func (g *gate) release(r *rand.Rand, n int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for ; n > 0 && len(g.stuck) > 0; n-- {
		i := r.IntN(len(g.stuck))
		close(g.stuck[i])
		g.stuck = append(g.stuck[:i], g.stuck[i+1:]...)
	}
}

func (g *gate) held() int {
	g.mu.Lock()
	defer g.mu.Unlock()
	return len(g.stuck)
}

// delayLoopRig is an engine of which only the delay loop runs by itself.
type delayLoopRig struct {
	*rig
	now  *sharedClock
	gate *gate
}

func newDelayLoopRig(t *testing.T) *delayLoopRig {
	d := &delayLoopRig{now: &sharedClock{}, gate: &gate{}}
	d.rig = newRig(t, func(o *Options) {
		o.Clock, o.Internal.BeforeFire = d.now, d.gate.pass
		o.Internal.Verify = false // it is checked at the end: every section of thousands of messages would take too long
	})
	return d
}

// delivered pops, without leases, what became visible: how often each body is in the queues.
func (d *delayLoopRig) delivered(c *conn, topic string) map[string]int {
	d.t.Helper()
	d.commit()
	count := map[string]int{}
	for q := range uint16(defaultQueues) {
		c.bodiesIn(topic, q, func(body string) { count[body]++ })
	}
	return count
}

// TestALoopThatWasStuckDeliversNothingTwice is the failure that the fenced loop is for: a delivery is stuck on its way into the log, the loop is
// stopped and started many times around it, and the deliveries of all these runs are let go in any order. Every message is delivered once, one
// loop is left, and it is the newest.
func TestALoopThatWasStuckDeliversNothingTwice(t *testing.T) {
	d := newDelayLoopRig(t)
	r := rand.New(rand.NewPCG(1, 1))
	c := d.dial()
	for i := range 100 {
		c.send("jobs", after(time.Duration(1+i)*time.Millisecond, fmt.Sprint(i)))
	}
	d.e.node.Delays.Restart()
	d.gate.set(true)
	d.now.ms.Add(50)
	for restart := range 20 {
		d.e.node.Delays.Kick()
		testwait.Until(t, "a delivery is held up", func() bool { return d.gate.held() == restart+1 })
		d.e.node.Delays.Pause()
		d.now.ms.Add(2)
		d.e.node.Delays.Restart()
	}
	testwait.Until(t, "the newest run is held up, too", func() bool { return d.gate.held() == 21 })
	if n := d.e.node.Delays.Live(); n != 21 {
		t.Fatalf("%d goroutines, of 20 stale runs and the newest", n)
	}
	d.gate.set(false)
	d.gate.release(r, 21)
	testwait.Until(t, "one loop is left", func() bool { return d.e.node.Delays.Live() == 1 })
	d.now.ms.Add(100)
	d.e.node.Delays.Kick()
	testwait.Until(t, "everything is delivered", func() bool { return c.stat("delay_pending") == 0 })
	for body, n := range d.delivered(c, "jobs") {
		if n != 1 {
			t.Errorf("message %s was delivered %d times", body, n)
		}
	}
	if n := c.stat("delay_loops_live"); n != 1 {
		t.Errorf("%d loops", n)
	}
	if n := c.stat("delay_delivered"); n != 100 {
		t.Errorf("%d deliveries", n)
	}
}

// TestRandomStopsAndStartsOfTheDelayLoop: messages are sent, due, recalled; deliveries are held up and let go, the loop is stopped and started; all at
// random, thousands of times. Each message is delivered or recalled, once, and one loop is left.
func TestRandomStopsAndStartsOfTheDelayLoop(t *testing.T) {
	t.Parallel()
	rounds := testsize.Choose(3, 10, 20)
	seed := testsize.Seed()
	t.Logf("seed %d", seed)
	for round := range rounds {
		randomStops(t, rand.New(rand.NewPCG(seed, uint64(round))))
	}
}

func randomStops(t *testing.T, r *rand.Rand) {
	d := newDelayLoopRig(t)
	c := d.dial()
	sent, recalled := map[string]protocol.DelayRef{}, map[string]bool{}
	var names []string
	running := false
	for range 400 {
		switch r.IntN(10) {
		case 0, 1, 2:
			body := fmt.Sprint(len(names))
			m := after(time.Duration(1+r.IntN(30))*time.Millisecond, body)
			if r.IntN(2) == 0 {
				m = at(d.now.Wall().Add(time.Duration(1+r.IntN(30))*time.Millisecond), body)
			}
			sent[body] = refOf(c.send("jobs", m)[0])
			names = append(names, body)
		case 3, 4:
			d.now.ms.Add(int64(r.IntN(20)))
			d.e.node.Delays.Kick()
		case 5:
			if running {
				d.e.node.Delays.Pause()
			} else {
				d.e.node.Delays.Restart()
			}
			running = !running
		case 6:
			d.e.node.Delays.Restart() // stops the one before
			running = true
		case 7:
			d.gate.set(r.IntN(2) == 0)
		case 8:
			d.gate.release(r, 1+r.IntN(3))
		case 9:
			if len(names) > 0 {
				body := names[r.IntN(len(names))]
				switch res := c.recall("jobs", sent[body])[0]; {
				case res.Status == protocol.OK && !recalled[body]:
					recalled[body] = true
				case res.Status == protocol.NotPending && recalled[body], res.Status == protocol.AlreadyDelivered && !recalled[body]:
				default:
					t.Fatalf("recall of %s, recalled before %t: %+v", body, recalled[body], res)
				}
			}
		}
	}
	d.gate.set(false)
	d.e.node.Delays.Restart()
	d.gate.release(r, 1000)
	testwait.Until(t, "one loop is left", func() bool {
		d.gate.release(r, 1000)
		return d.e.node.Delays.Live() == 1
	})
	d.now.ms.Add(100)
	d.e.node.Delays.Kick()
	testwait.Until(t, "nothing is pending", func() bool { return c.stat("delay_pending") == 0 })
	got := d.delivered(c, "jobs")
	for _, body := range names {
		want := 1
		if recalled[body] {
			want = 0
		}
		if got[body] != want {
			t.Fatalf("message %s, recalled %t, was delivered %d times", body, recalled[body], got[body])
		}
	}
	if len(got)+len(recalled) != len(names) {
		t.Fatalf("%d messages were sent, %d recalled, %d delivered", len(names), len(recalled), len(got))
	}
	d.e.node.Delays.Stop()
	if n := d.e.node.Delays.Live(); n != 0 {
		t.Fatalf("%d goroutines are left", n)
	}
}
