package netserver

import (
	"errors"
	"math/rand/v2"
	"net"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/internal/testing/testwait"
	"github.com/leasemq/leasemq/protocol"
)

// smallListener returns connections with small kernel buffers, so that tests need little memory.
type smallListener struct{ net.Listener }

func listenSmall(addr string) (net.Listener, error) {
	l, err := listen(addr)
	return smallListener{l}, err
}

func (l smallListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err == nil {
		err = c.(*net.TCPConn).SetWriteBuffer(smallReceiveBuffer)
	}
	return c, err
}

// unread returns the budget's use between two loop entries, each of which makes room when it ends.
func (fx *fixture) unread() (n int) {
	fx.onLoop(func(*loop) { n = fx.Stats().Unread })
	return n
}

// A few hundred clients ask for large answers and read nothing. Together they hold no more than the budget, and a
// client that reads is served all the time.
func TestUnreadAnswersShareABudget(t *testing.T) {
	const clients, popsEach, answer, budget = 300, 8, 64 << 10, 16 << 20
	fx := start(t, Options{HighWater: 256 << 10, UnreadBytes: budget, listen: listenSmall}, big(answer))
	other := fx.greeted()
	heap := heapBytes()
	most := 0
	for i := range clients {
		fx.greeted(smallReceiveBuffer).send(pops(2, 2+popsEach))
		other.send(request(protocol.OpAck, uint64(i+2), []byte("on")))
		other.expect(uint64(i+2), []byte("on"))
		most = max(most, fx.unread())
	}
	testwait.Until(t, "all requests were looked at", func() bool {
		waiting := false
		fx.onLoop(func(l *loop) { waiting = len(l.stalled)+l.waiting.Len() > 0 })
		return !waiting && fx.Stats().Accepted == clients+1
	})
	if most = max(most, fx.unread()); most > budget {
		t.Errorf("%d bytes were unread, the budget is %d", most, budget)
	}
	if grown := int64(heapBytes()) - int64(heap); grown > 2*budget {
		t.Errorf("the heap grew by %d bytes, the budget is %d", grown, budget)
	}
	s := fx.Stats()
	if s.CutUnread == 0 || s.CutUnread >= clients || s.Goodbyes[protocol.SlowConsumer] != s.CutUnread {
		t.Errorf("%d of %d clients were cut, %d for being slow", s.CutUnread, clients, s.Goodbyes[protocol.SlowConsumer])
	}
	other.send(request(protocol.OpPop, 1000, nil))
	other.expect(1000, pattern(1000, answer))
}

// Incomplete frames share the budget too. Evicted clients get a GOODBYE with the reason.
func TestHalfFramesShareTheBudget(t *testing.T) {
	const clients, frame, budget = 100, 1 << 20, 16 << 20
	fx := start(t, Options{UnreadBytes: budget}, &fake{})
	half := request(protocol.OpSend, 2, make([]byte, frame))[:frame/2]
	all := make([]*client, clients)
	for i := range all {
		all[i] = fx.greeted()
		if _, err := all[i].Write(half); err != nil && !errors.Is(err, syscall.ECONNRESET) && !errors.Is(err, syscall.EPIPE) {
			t.Fatal(err)
		}
		fx.clock.advance(time.Millisecond)
		if n := fx.unread(); n > budget {
			t.Fatalf("%d bytes are half received, the budget is %d", n, budget)
		}
	}
	testwait.Until(t, "the first are cut", func() bool { return fx.Stats().CutUnread > clients/2 })
	if why := all[0].expectGoodbye(protocol.SlowConsumer); !strings.Contains(why, "--limit unread=16777216") {
		t.Errorf("the reason is %q", why)
	}
	last := all[clients-1] // has sent last
	last.send(make([]byte, frame+protocol.HeaderBytes-len(half)))
	last.expect(2, make([]byte, frame))
}

// Connections are evicted by idle time weighted by the bytes that they hold, only when the budget is exceeded, and no
// more of them than necessary.
func TestTheSlowestGoFirst(t *testing.T) {
	now := time.Unix(1000, 0)
	b := budget{holders: map[*peer]struct{}{}}
	b.limit.Store(1600)
	add := func(bytes int64, quiet time.Duration) *peer {
		p := &peer{}
		p.usage.since.Store(now.Add(-quiet).UnixNano())
		b.set(p, bytes, 0)
		return p
	}
	moving, slow, slowest, small := add(700, 0), add(300, 2*time.Second), add(300, 5*time.Second), add(10, 6*time.Second)
	if cut := b.selectVictims(290, now, false); len(cut) != 0 {
		t.Errorf("%d are cut though there is room", len(cut))
	}
	if cut := b.selectVictims(300, now, false); len(cut) != 1 || cut[0] != slowest {
		t.Errorf("%d are cut, want the slowest", len(cut))
	}
	if cut := b.selectVictims(780, now, false); len(cut) != 1 || cut[0] != slow {
		t.Errorf("%d are cut, want the slow one", len(cut))
	}
	if cut := b.selectVictims(1600, now, false); len(cut) != 2 || cut[0] != small && cut[0] != moving {
		t.Errorf("%d are cut, want the rest", len(cut))
	}
	if n := b.used.Load(); n != 0 {
		t.Errorf("%d bytes are left", n)
	}
	working := &peer{} // nothing waits for its client
	b.set(working, 1600, 0)
	if cut := b.selectVictims(100, now, true); len(cut) != 0 {
		t.Error("who waits for the broker is cut though that is no use")
	}
	b.forget(working)
	for _, p := range []*peer{moving, slow, slowest, small} {
		b.set(p, 100, 0) // its loop does not know yet
		b.forget(p)
	}
	if n := b.used.Load(); n != 0 || len(b.holders) != 0 {
		t.Errorf("%d bytes of %d connections are left that are gone", n, len(b.holders))
	}
}

func TestAReaderBetweenTwoBurstsGoesAfterThoseThatNeverRead(t *testing.T) {
	for pause, readerGoes := range map[time.Duration]bool{300 * time.Millisecond: false, 5 * time.Second: true} {
		h := loopByHand(t)
		fallBehind := func(p *peer, then time.Duration) {
			wireOf(p).reads = false
			h.traffic(p, pops(100, 101))
			h.runWakes()
			h.onTick()
			h.fx.clock.advance(then)
		}
		reader := h.connect(true, 1<<20)
		h.traffic(reader, pops(2, 50))
		h.runWakes()
		fallBehind(reader, pause)
		fallBehind(h.connect(false, 1<<20), 100*time.Millisecond)
		h.server.budget.limit.Store(2 << 20)
		if cut := h.server.budget.selectVictims(0, h.now(), false); len(cut) != 1 || (cut[0] == reader) != readerGoes {
			t.Errorf("after a pause of %v: %d are cut, or the wrong one", pause, len(cut))
		}
	}
}

// The budget's count matches the memory in use, whatever the clients do.
func TestTheBudgetCountsWhatIsHeld(t *testing.T) {
	seed := testsize.Seed()
	t.Logf("seed %d", seed)
	random := rand.New(rand.NewPCG(seed, 0))
	fx := start(t, Options{listen: listenSmall}, big(100<<10))
	for range 40 {
		c := fx.greeted(smallReceiveBuffer)
		n := uint64(random.IntN(30))
		stream := append(pops(2, 2+n), request(protocol.OpSend, 100, make([]byte, 50_000))...)
		c.send(stream[:len(stream)-random.IntN(50_000)])
		switch random.IntN(3) {
		case 0:
			c.reset()
		case 1:
			for id := uint64(2); id < 2+n; id++ {
				c.expect(id, nil)
			}
		}
	}
	fx.settle()
	fx.onLoop(func(l *loop) {
		held := 0
		for _, p := range l.peers {
			l.count(p)
			held += cap(p.in.buf) + p.wire.buffered()
			if p.backedUp && p.wire.buffered() > 0 {
				held += p.unacked
			}
		}
		if n := l.server.budget.used.Load(); n < int64(held-len(l.peers)*countStep) || n > int64(held+len(l.peers)*countStep) {
			t.Errorf("%d bytes are counted, %d are held", n, held)
		}
	})
}
