package netserver

import (
	"errors"
	"io"
	"runtime"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/leasemq/internal/system/netconn"
	"github.com/leasemq/leasemq/internal/testing/testwait"
	"github.com/leasemq/leasemq/protocol"
)

const smallReceiveBuffer = 8 << 10

// big is a fake that answers POP with n bytes and everything else as usual.
func big(n int) *fake {
	f := &fake{}
	f.answer = func(_ netconn.Peer, s staged) []byte {
		if s.h.Opcode == protocol.OpPop {
			return pattern(s.h.RequestID, n)
		}
		return s.body
	}
	return f
}

// sendInBackground writes stream while the test goes on; the client may be stuck in it.
func (c *client) sendInBackground(stream []byte) {
	go func() { _, _ = c.Write(stream) }()
}

func pops(from, to uint64) (stream []byte) {
	for id := from; id < to; id++ {
		stream = append(stream, request(protocol.OpPop, id, nil)...)
	}
	return stream
}

func heapBytes() uint64 {
	var m runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&m)
	return m.HeapAlloc
}

// gnet's outbound buffer is unbounded, and does not report when it drains. If a client sends requests without reading,
// its requests wait above the high-water mark, memory stays bounded, and other clients are served. When it reads again,
// it gets every answer.
func TestASlowReaderIsNotServedAboveHighWater(t *testing.T) {
	const highWater, answer, n = 1 << 20, 256 << 10, 160 // 40 MiB of answers in all
	fx := start(t, Options{HighWater: highWater}, big(answer))
	slow, other := fx.greeted(smallReceiveBuffer), fx.greeted()
	heap := heapBytes()
	slow.send(pops(2, n+2))
	testwait.Until(t, "the slow reader is choked", func() bool {
		choked := false
		fx.onLoop(func(l *loop) { choked = l.peers[0].choked })
		return choked
	})
	for id := uint64(2); id < 50; id++ {
		other.send(request(protocol.OpAck, id, []byte("on")))
		other.expect(id, []byte("on"))
	}
	fx.settle()
	served := fx.Stats().Frames
	fx.onLoop(func(l *loop) {
		if held := l.peers[0].wire.buffered(); held > 4*highWater {
			t.Errorf("%d bytes of output wait, the high-water mark is %d", held, highWater)
		}
	})
	if grown := int64(heapBytes()) - int64(heap); grown > 16*highWater {
		t.Errorf("the heap grew by %d bytes", grown)
	}
	fx.settle()
	if again := fx.Stats().Frames; again != served {
		t.Errorf("%d more frames were served though nothing was read", again-served)
	}

	stop := fx.keepTicking()
	defer stop()
	for id := uint64(2); id < n+2; id++ {
		slow.expect(id, pattern(id, answer))
	}
}

// A batch of requests with large answers must not exceed the mark by much, even if it arrived in one read.
func TestPopsOfOneBatchDoNotOverrunTheHighWaterMark(t *testing.T) {
	fx := start(t, Options{}, big(protocol.MaxPopBytes))
	c := fx.greeted(smallReceiveBuffer)
	c.send(pops(2, 200))
	testwait.Until(t, "the reader is choked", func() bool {
		choked := false
		fx.onLoop(func(l *loop) { choked = l.peers[0].choked })
		return choked
	})
	fx.onLoop(func(l *loop) {
		if held, limit := l.peers[0].wire.buffered(), 2*DefaultHighWater+protocol.MaxPopBytes; held > limit {
			t.Errorf("%d bytes of output wait, want %d at most", held, limit)
		}
	})
}

func TestASlowReaderIsClosedWhenItTakesNothing(t *testing.T) {
	fx := start(t, Options{HighWater: 1 << 20}, big(512<<10))
	slow, other := fx.greeted(smallReceiveBuffer), fx.greeted()
	slow.send(pops(2, 100))
	testwait.Until(t, "output waits", func() bool {
		choked := false
		fx.onLoop(func(l *loop) { choked = l.peers[0].choked })
		return choked
	})
	waitForStillOutput(fx)
	fx.clock.advance(DefaultSlowTimeout - 1)
	fx.settle()
	if n := fx.Stats().ClosedByBroker; n != 0 {
		t.Fatal("closed too early")
	}
	passSlowTimeout(fx)
	if n := fx.Stats().Goodbyes[protocol.SlowConsumer]; n != 1 {
		t.Errorf("counted %d", n)
	}
	if n := fx.fake.closes.Load(); n != 1 {
		t.Errorf("the handler was called %d times", n)
	}
	other.send(request(protocol.OpAck, 2, nil))
	other.expect(2, nil)
}

// Newly buffered answers do not count as progress of the client, whatever overhead TLS adds to them.
func TestASlowReaderIsClosedThoughItGoesOnAsking(t *testing.T) {
	fx := start(t, Options{listen: listenSmall}, big(1<<20))
	slow := fx.greeted(smallReceiveBuffer)
	slow.send(pops(2, 3))
	fx.hasRead(2 * protocol.HeaderBytes)
	// Three rounds are enough, and two more each time that the client's kernel takes late bytes.
	for id := 3; fx.Stats().Goodbyes[protocol.SlowConsumer] == 0; id++ {
		if id == 100 {
			t.Fatal("the connection stays open")
		}
		slow.send(request(protocol.OpAck, uint64(id), nil))
		fx.hasRead(id * protocol.HeaderBytes)
		fx.clock.advance(DefaultSlowTimeout / 2)
		fx.onLoop(func(l *loop) { l.examine(l.peers[0], l.now()) })
	}
}

// If a client reads for a while and then stops, the kernel holds little of its output, which no budget would count. It
// holds none once the connection has been closed for that reason.
func TestTheSystemHoldsLittleThatIsNotRead(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("only Linux has the option")
	}
	const answer = 512 << 10
	fx := start(t, Options{HighWater: 1 << 20}, big(answer))
	slow := fx.greeted(512 << 10)
	slow.send(pops(2, 200))
	stop := fx.keepTicking()
	for id := uint64(2); id < 100; id++ {
		slow.expect(id, pattern(id, answer))
	}
	stop()
	fx.tickUntil("the system takes no more", func() bool {
		held := 0
		fx.onLoop(func(l *loop) { held = l.peers[0].wire.buffered() })
		return held > 0
	})
	waitForStillOutput(fx)
	fx.onLoop(func(l *loop) {
		if held := l.peers[0].wire.unacked(); held == 0 || held > 6*unsentBytes {
			t.Errorf("the system holds %d bytes", held)
		}
	})
	passSlowTimeout(fx)
	if _, err := io.Copy(io.Discard, slow); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("the connection ends with %v, and what was not read would be kept", err)
	}
}

// passSlowTimeout advances the clock until the first connection is closed for not reading. The client's kernel may
// accept or acknowledge bytes at any moment, which restarts the timeout. Nothing else may delay the close.
func passSlowTimeout(fx *fixture) {
	fx.t.Helper()
	var p *peer
	fx.onLoop(func(l *loop) { p = l.peers[0] })
	testwait.Until(fx.t, "the slow reader is closed", func() bool {
		var before, after uint64
		var waited, closed bool
		fx.onLoop(func(*loop) { before, waited = p.taken, p.backedUp })
		fx.clock.advance(DefaultSlowTimeout)
		fx.settle()
		fx.onLoop(func(*loop) { after, closed = p.taken, p.state == dead })
		if waited && !closed && after == before {
			fx.t.Fatalf("the connection is open, and its client has taken nothing for %v", DefaultSlowTimeout)
		}
		return closed
	})
}

// waitForStillOutput waits until the kernels accept no more of the first connection's output.
func waitForStillOutput(fx *fixture) {
	fx.t.Helper()
	last, same, changed := -1, 0, time.Now()
	testwait.Until(fx.t, "the socket is full", func() bool {
		held := 0
		fx.tick()
		fx.onLoop(func(l *loop) { held = l.peers[0].wire.buffered() + l.peers[0].wire.unacked() })
		if held != last {
			last, same, changed = held, 0, time.Now()
		}
		same++
		return same > 20 && time.Since(changed) > 25*time.Millisecond
	})
	fx.settle() // a tick has seen this
}

// A client that reads slowly, but reads, is not closed.
func TestASlowReaderThatReadsIsKept(t *testing.T) {
	const answer, n = 512 << 10, 64
	fx := start(t, Options{HighWater: 1 << 20}, big(answer))
	slow := fx.greeted(smallReceiveBuffer)
	slow.send(pops(2, n+2))
	for id := uint64(2); id < n+2; id++ {
		slow.expect(id, pattern(id, answer))
		fx.clock.advance(DefaultSlowTimeout / 2)
		fx.settle()
	}
}

// Pushes do not depend on requests, so the high-water mark does not stop them. The hard cap does.
func TestAboveTheHardCapTheConnectionIsClosed(t *testing.T) {
	const hardCap = 8 << 20
	f := &fake{}
	var peers []netconn.Peer
	f.open = func(p netconn.Peer) { peers = append(peers, p) }
	push := make([]byte, 1<<20)
	f.onWake = func() {
		head := protocol.Header{Opcode: protocol.OpDrain, Flags: protocol.FlagPush}
		peers[0].SetOut(appendFrame(peers[0].Out(), head, push))
	}
	fx := start(t, Options{HardCap: hardCap}, f)
	slow := fx.greeted(smallReceiveBuffer)
	other := fx.greeted()
	testwait.Until(t, "the slow reader is closed", func() bool {
		f.wake()
		held := 0
		fx.onLoop(func(l *loop) {
			for _, p := range l.peers {
				held = max(held, p.wire.buffered())
			}
		})
		if held > hardCap {
			t.Fatalf("%d bytes of output wait, the cap is %d", held, hardCap)
		}
		return fx.Stats().Goodbyes[protocol.SlowConsumer] == 1
	})
	if _, err := io.Copy(io.Discard, slow); err != nil {
		t.Logf("the slow reader got: %v", err)
	}
	other.send(request(protocol.OpAck, 2, nil))
	other.expect(2, nil)
}
