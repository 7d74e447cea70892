package netserver

import (
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/internal/system/netconn"
	"github.com/leasemq/leasemq/protocol"
)

// countingWire is a wire whose client reads everything at once, or nothing.
type countingWire struct {
	wire
	reads       bool
	answerBytes int
	total, held int
	looks       int // calls of unacked
	unsent      int // of limitUnsent
}

func (w *countingWire) write(b []byte) bool {
	if w.total += len(b); !w.reads {
		w.held += len(b)
	}
	return true
}

func (w *countingWire) written() uint64   { return uint64(w.total) }
func (w *countingWire) buffered() int     { return w.held }
func (w *countingWire) unacked() int      { w.looks++; return 0 }
func (w *countingWire) limitUnsent(n int) { w.unsent = n }

// byHand is a loop without sockets, which the test drives.
type byHand struct {
	*loop
	fx       *fixture
	answered []*peer // for each request for a large answer
}

func loopByHand(t *testing.T) *byHand {
	h, f := &byHand{}, &fake{}
	zeroes := make([]byte, protocol.MaxPopBytes)
	f.answer = func(c netconn.Peer, s staged) []byte {
		if s.h.Opcode.LargeAnswerBytes() == 0 {
			return nil
		}
		h.answered = append(h.answered, c.(*peer))
		return zeroes[:wireOf(c.(*peer)).answerBytes]
	}
	h.fx = start(t, Options{}, f)
	h.loop = newLoop(h.fx.Server, func(func()) {})
	return h
}

func wireOf(p *peer) *countingWire { return p.wire.(*countingWire) }

func (h *byHand) connect(reads bool, answerBytes int) *peer {
	p := &peer{loop: h.loop, wire: &countingWire{reads: reads, answerBytes: answerBytes}}
	h.opened(p, 0, "")
	h.traffic(p, request(protocol.OpHello, 1, nil))
	return p
}

// runWakes runs the loop until no wake is pending.
func (h *byHand) runWakes() {
	for h.wake.state.Load() != wakeIdle {
		h.onWake()
	}
}

func TestACrowdHoldsUpNoOtherClass(t *testing.T) {
	for name, c := range map[string]struct {
		crowdReads           bool
		earlier, answerBytes int
	}{
		"small answers":                {false, 1, 100},
		"small answers beside readers": {true, 1, 100},
		"a reader":                     {false, 8, 256 << 10},
		"a new client":                 {false, 0, 100},
	} {
		t.Run(name, func(t *testing.T) {
			const crowd, each = 50, 8
			h := loopByHand(t)
			other := h.connect(true, c.answerBytes)
			h.traffic(other, pops(2, 2+uint64(c.earlier)))
			h.runWakes()
			var all []*peer
			for range crowd {
				all = append(all, h.connect(c.crowdReads, 256<<10))
				h.traffic(all[len(all)-1], pops(2, 3))
				h.runWakes()
			}
			h.answered = nil
			for _, p := range all {
				h.traffic(p, pops(3, 3+each))
			}
			before := len(h.answered)
			h.traffic(other, pops(100, 101))
			h.runWakes()
			if ahead := slices.Index(h.answered, other) - before; ahead < 0 || ahead > 2*passBytes/(256<<10) {
				t.Errorf("%d answers to the crowd came first", ahead)
			}
			if len(h.answered) != crowd*each+1 {
				t.Errorf("%d requests of %d were answered", len(h.answered), crowd*each+1)
			}
		})
	}
}

func TestABusyHandlerLeavesTurns(t *testing.T) {
	h := loopByHand(t)
	busy, other := h.connect(true, 0), h.connect(true, 100)
	h.fx.fake.onWake = func() {
		busy.SetOut(append(busy.Out(), make([]byte, passBytes)...))
		h.wakeUp()
	}
	h.wakeUp()
	h.onWake()
	h.traffic(other, pops(2, 3))
	if h.onWake(); len(h.answered) != 1 {
		t.Error("the pop waits until the Handler has nothing more to send")
	}
}

func TestLookupsWaitForTheReaderWhileMuchIsUnread(t *testing.T) {
	h := loopByHand(t)
	h.server.budget.used.Add(32 << 20)
	p := h.connect(false, 256<<10)
	for id := range uint64(8) {
		h.traffic(p, request(protocol.OpListTopics, 2+id, nil))
	}
	h.onTick()
	h.runWakes()
	w := wireOf(p)
	if len(h.answered) != 1 || w.unsent == 0 || w.unsent >= unsentBytes {
		t.Fatalf("%d answers for a client that reads none, and the system takes %d bytes", len(h.answered), w.unsent)
	}
	w.reads, w.held = true, 0
	for range 8 {
		h.onTick()
		h.runWakes()
	}
	if len(h.answered) != 8 || w.unsent != unsentBytes {
		t.Errorf("%d answers for a client that reads, and the system takes %d bytes", len(h.answered), w.unsent)
	}
}

func TestTicksLookSeldomAtACrowdThatTakesNothing(t *testing.T) {
	h := loopByHand(t)
	var p *peer
	for range 200 {
		p = h.connect(false, 64<<10)
		h.traffic(p, pops(2, 3))
		h.runWakes()
	}
	pass := func(d time.Duration) {
		for range d / paceInterval[paceFast] {
			h.fx.clock.advance(paceInterval[paceFast])
			h.onTick()
		}
	}
	if pass(5 * time.Second); wireOf(p).looks > 50 {
		t.Errorf("%d looks in 500 ticks", wireOf(p).looks)
	}
	wireOf(p).held = 0
	if pass(paceInterval[paceSlow]); p.usage.bytes.Load() != 0 {
		t.Error("what the client has read counts still after a slow tick")
	}
}

// Each run of Wake queues a task that lasts until the ticker is idle, as a long tick would.
func TestSocketsArePolledBetweenPasses(t *testing.T) {
	ofGnet(t)
	f := &fake{}
	fx := start(t, Options{}, f)
	c := fx.greeted()
	runs, runsBefore := 0, 0
	fx.onLoop(func(l *loop) {
		f.flush = func(netconn.Peer) { runsBefore = runs }
		f.onWake = func() {
			if runs++; runs == 100 || runsBefore > 0 {
				return
			}
			if runs == 1 {
				_, _ = c.Write(request(protocol.OpAck, 2, nil))
				for end := time.Now().Add(patience); !l.peers[0].wire.hasInput() && time.Now().Before(end); {
					fx.tick()
				}
			}
			l.produced += passBytes
			l.wakeUp()
			l.execute(func() {
				for l.wake.viaTicker.Load() {
					fx.tick()
				}
				fx.tick()
			})
		}
		l.wakeUp()
	})
	c.expect(2, nil)
	fx.onLoop(func(*loop) {
		if runsBefore > 2 {
			t.Errorf("a request lay in its socket for %d passes", runsBefore)
		}
	})
}

func TestTicksGoOnForAPeerThatFallsBehindAgain(t *testing.T) {
	h := loopByHand(t)
	p := h.connect(false, 1<<20)
	h.traffic(p, pops(2, 3))
	h.onTick()
	h.fx.clock.advance(time.Second)
	h.onTick()
	wireOf(p).held = 0
	h.onTick()
	h.traffic(p, pops(3, 11))
	h.runWakes()
	for range fewWatched {
		h.connect(true, 0)
	}
	if h.onTick(); !p.choked || pace(h.wanted.Load()) != paceFast {
		t.Errorf("choked: %t, pace %d", p.choked, h.wanted.Load())
	}
}

func TestAClientThatReadsIsNotTakenForOneOfTheCrowd(t *testing.T) {
	h := loopByHand(t)
	h.server.budget.used.Add(32 << 20)
	p := h.connect(true, 20<<10)
	h.traffic(p, append(pops(2, 3), request(protocol.OpListTopics, 3, nil)...))
	if h.runWakes(); len(h.answered) != 2 {
		t.Error("a lookup waits for output that the socket was not offered yet")
	}
	wireOf(p).answerBytes = 100
	h.traffic(p, pops(4, 5))
	if h.runWakes(); p.class() != classSmall {
		t.Errorf("class %d after a small answer", p.class())
	}
}
