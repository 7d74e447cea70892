package front

import (
	"math"

	"github.com/leasemq/leasemq/broker/internal/leader"
	"github.com/leasemq/leasemq/protocol"
)

// Answer implements leader.Receiver.
func (c *conn) Answer(w *leader.Pop) {
	c.loop.put(inboxItem{conn: c, pop: w})
	c.loop.wakeSoon()
}

// finishPop encodes and sends the answer to a decided pop.
func (l *Loop) finishPop(c *conn, w *leader.Pop) {
	ld := l.front.Leader()
	if c.closed {
		ld.Abandon(w)
		l.end(c, &w.Call, nil)
		l.recycle(w)
		return
	}
	bytes, gate := ld.AnswerBytes(w), l.front.gateOf(w)
	out := c.peer.Room(bytes)
	// Encoding may change the leases, and a worker may even grant others. Both raise the gate.
	if encoded, ok := ld.Encode(out, w); ok {
		// After an empty answer the client pops again, so it must first learn of the leases that it has lost.
		empty := w.Status == protocol.Empty
		l.deliver(c, encoded, len(out), gatedAnswer{Call: w.Call, gate: max(gate, w.Gate), output: w.Output, afterPushes: empty})
		l.recycle(w)
		return
	}
	c.keep(bytes)
	ld.EncodeLater(w, func(frame []byte) {
		l.call(func() {
			switch c.keep(-bytes); {
			case frame == nil:
			case c.closed:
				ld.Abandon(w)
				l.end(c, &w.Call, nil)
			default:
				c.keep(len(frame))
				l.frameReady(gatedAnswer{Call: w.Call, gate: max(gate, l.front.gateOf(w)), conn: c, frame: frame, output: w.Output})
			}
		})
	})
}

// ageLeases deducts from the leases in a POP answer the time for which it has waited for its gate. Heartbeats overtake
// such an answer, so a client whose pop has waited cannot know how old the grants are.
func (l *Loop) ageLeases(a *gatedAnswer) {
	if !a.released || a.push || a.Code != protocol.OpPop {
		return
	}
	if waitedMs := l.front.Lease.Now() - a.queuedMs; waitedMs > 0 {
		if h, err := protocol.ParseHeader(a.frame); err == nil && h.Status == protocol.OK {
			protocol.AgePopAnswer(a.frame[protocol.HeaderBytes:], uint32(min(waitedMs, math.MaxUint32)))
		}
	}
}

// NewPop implements leader.Receiver.
func (c *conn) NewPop() *leader.Pop {
	l := c.loop
	c.countTaken()
	if n := len(l.idle); n > 0 {
		w := l.idle[n-1]
		l.idle = l.idle[:n-1]
		return w
	}
	return &leader.Pop{}
}

// recycle keeps an answered pop for reuse. Nothing else may refer to it.
func (l *Loop) recycle(w *leader.Pop) {
	if len(l.idle) < 64 {
		l.idle = append(l.idle, w)
	}
}
