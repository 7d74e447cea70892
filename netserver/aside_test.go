package netserver

import (
	"slices"
	"testing"

	"github.com/leasemq/leasemq/internal/system/netconn"
	"github.com/leasemq/leasemq/internal/testing/testwait"
	"github.com/leasemq/leasemq/protocol"
)

// laned is a fake with lanes, which accepts SEND and FINISH only while it has room for them. Its fields may be used only
// on the loop.
type laned struct {
	*fake
	fx       *fixture
	sent     int // by all clients
	room     int
	granted  int            // the result of AsideBytes
	accepted map[string]int // bytes, by the client's address
}

func startLaned(t *testing.T, o Options) *laned { return startGranting(t, o, 0) }

func startGranting(t *testing.T, o Options, asideBytes int) *laned {
	h := &laned{fake: &fake{}, granted: asideBytes, accepted: map[string]int{}}
	h.frame = func(p netconn.Peer, header protocol.Header, body []byte) bool {
		if header.Opcode != protocol.OpSend && header.Opcode != protocol.OpFinish {
			return true
		}
		if len(body) > h.room {
			return false
		}
		if string(body) == "panic" {
			panic("in a turn")
		}
		h.room -= len(body)
		h.accepted[p.Addr()] += len(body)
		return true
	}
	o.NewHandler = func(wake func()) Handler {
		h.wakeUp.Store(&wake)
		return h
	}
	h.fx = start(t, o, h.fake)
	return h
}

func (*laned) Lane(op protocol.Opcode) int {
	switch {
	case op == protocol.OpHeartbeat:
		return 2
	case op.OfSession():
		return 1
	}
	return 0
}

func (h *laned) AsideBytes() int { return h.granted }

func (h *laned) greeted() *client {
	h.sent += protocol.HeaderBytes
	return h.fx.greeted()
}

// send returns when the server has read the frames.
func (h *laned) send(c *client, frames ...[]byte) {
	stream := slices.Concat(frames...)
	c.send(stream)
	h.sent += len(stream)
	h.fx.hasRead(h.sent)
}

// free adds room, and returns after the wake that follows.
func (h *laned) free(bytes int) {
	var wakes int64
	h.fx.onLoop(func(*loop) { h.room, wakes = h.room+bytes, h.wakes.Load() })
	h.wake()
	testwait.Until(h.fx.t, "the wake", func() bool { return h.wakes.Load() > wakes })
	h.fx.onLoop(func(*loop) {})
}

func (h *laned) acceptedOf(c *client) (bytes int) {
	h.fx.onLoop(func(*loop) { bytes = h.accepted[c.LocalAddr().String()] })
	return bytes
}

// sends returns n SENDs with ids from 2 on.
func sends(n, bodyBytes int) (stream []byte) {
	for id := range uint64(n) {
		stream = append(stream, request(protocol.OpSend, id+2, pattern(id+2, bodyBytes))...)
	}
	return stream
}

func TestARefusedRequestHoldsUpOnlyItsLane(t *testing.T) {
	h := startLaned(t, Options{})
	c := h.greeted()
	h.send(c,
		request(protocol.OpSend, 2, pattern(2, 100_000)),
		request(protocol.OpListTopics, 3, pattern(3, 10)), // it may have a large answer
		request(protocol.OpSend, 4, nil),                  // it would fit
		request(protocol.OpPurgeTopic, 5, nil),
		request(protocol.OpAck, 6, nil),
		request(protocol.OpFinish, 7, pattern(7, 100)),
		request(protocol.OpPop, 8, nil),
		request(protocol.OpUnregister, 9, nil),
		request(protocol.OpHeartbeat, 10, nil))
	c.expect(6, nil)
	c.expect(10, nil)
	h.free(100)
	c.expect(7, pattern(7, 100))
	c.expect(8, nil)
	c.expect(9, nil)
	h.free(100_000)
	c.expect(2, pattern(2, 100_000))
	c.expect(3, pattern(3, 10))
	c.expect(4, nil)
	c.expect(5, nil)
	if held := h.fx.unread(); held != 0 {
		t.Errorf("%d bytes still count toward the budget", held)
	}
}

// The room is freed in steps that are too small for one request of each connection.
func TestConnectionsGetEqualBytesWhateverTheSizeOfTheirRequests(t *testing.T) {
	const backlog, step, steps, largest = 2_000_000, 250_000, 16, 200_000
	h := startLaned(t, Options{})
	var clients []*client
	for _, size := range []int{largest, largest, 50_000, 1_000} {
		c := h.greeted()
		h.send(c, sends(backlog/size, size))
		clients = append(clients, c)
	}
	for range steps {
		h.free(step)
	}
	const share = step * steps / 4
	for i, c := range clients {
		if got := h.acceptedOf(c); got < share/2 || got > share*3/2 {
			t.Errorf("connection %d got %d bytes, and an equal share is %d", i, got, share)
		}
	}
}

func TestALateConnectionGetsNeitherLessNorMore(t *testing.T) {
	h := startLaned(t, Options{})
	tooLarge, early, late := h.greeted(), h.greeted(), h.greeted()
	h.send(tooLarge, sends(1, 2_000_000)) // it stays first in the line
	h.send(early, sends(40, 50_000))
	h.free(1_000_000)
	h.send(late, sends(40, 50_000))
	h.free(500_000)
	if got := h.acceptedOf(late); got < 200_000 || got > 300_000 {
		t.Errorf("the late connection got %d of 500,000 bytes", got)
	}
}

func TestRequestsThatAreSetAsideCountTowardTheLimits(t *testing.T) {
	const credit, frame = 100_000, 50_000
	h := startLaned(t, Options{CreditBytes: credit, MaxFrameBytes: frame})
	c := h.greeted()
	// The last request gets a read of its own, because the budget would not count a last read below countStep.
	const requestBytes = 10_000
	stream := sends((credit+frame)/requestBytes, requestBytes-protocol.HeaderBytes)
	h.send(c, stream[:len(stream)-requestBytes])
	h.send(c, stream[len(stream)-requestBytes:])
	if held := h.fx.unread(); held < credit+frame {
		t.Errorf("only %d bytes count toward the budget", held)
	}
	h.send(c, request(protocol.OpHeartbeat, 100, nil))
	c.expect(100, nil)
	c.send([]byte{0})
	c.expectGoodbye(protocol.FlowViolation)
	if held := h.fx.unread(); held != 0 {
		t.Errorf("%d bytes of a closed connection count toward the budget", held)
	}
}

func TestOnlyRequestsBeyondTheGrantedMemoryCountTowardTheLimit(t *testing.T) {
	const limit, granted, perClient = minUnreadBytes, 12 << 20, 3 << 20
	h := startGranting(t, Options{UnreadBytes: limit}, granted)
	stream := sends(perClient/(64<<10), 64<<10)
	for range (limit+granted)/perClient - 1 {
		h.send(h.greeted(), stream)
	}
	if held, cut := h.fx.unread(), h.fx.Server.Stats().CutUnread; held < 12<<20 || held > 13<<20 || cut != 0 {
		t.Fatalf("with 24 MiB set aside, %d bytes count, and %d connections were closed", held, cut)
	}
	h.send(h.greeted(), stream)
	_, _ = h.greeted().Write(stream) // this may be the connection that is closed
	testwait.Until(t, "a connection is closed", func() bool { return h.fx.Server.Stats().CutUnread > 0 })
	h.free(limit + granted)
	testwait.Until(t, "nothing is set aside", func() bool { return h.fx.Server.budget.aside.Load() == 0 })
}

func TestTheFrameTimeoutBeginsWhenNothingIsSetAside(t *testing.T) {
	h := startLaned(t, Options{})
	c := h.greeted()
	h.send(c, sends(2, 100)[:200])
	h.fx.clock.advance(DefaultFrameTimeout)
	h.fx.settle()
	h.free(100)
	c.expect(2, nil)
	h.fx.clock.advance(DefaultFrameTimeout)
	h.fx.settle()
	c.expectGoodbye(protocol.Timeout)
}

func TestConnectionsThatEndLeaveTheLine(t *testing.T) {
	h := startLaned(t, Options{})
	closing, panicking, other := h.greeted(), h.greeted(), h.greeted()
	h.send(closing, sends(1, 100))
	h.send(panicking, request(protocol.OpSend, 2, []byte("panic")))
	h.send(other, sends(1, 100))
	closing.reset()
	testwait.Until(t, "the close", func() bool { return h.closes.Load() == 1 })
	h.free(100)
	other.expect(2, nil)
	panicking.expectGoodbye(protocol.Internal)
	h.fx.onLoop(func(l *loop) {
		if n := len(l.line.waiters); n != 0 {
			t.Errorf("%d lanes are still in the line", n)
		}
	})
}
