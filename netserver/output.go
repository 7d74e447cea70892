package netserver

import (
	"fmt"

	"github.com/leasemq/leasemq/protocol"
)

// writeOut writes the output of p in one call, followed by its GOODBYE if one is owed. No Handler method may be
// running. Within a batch, it may be called only after Flush.
func (l *loop) writeOut(p *peer) {
	if p.state == dead {
		l.recycle(p)
		return
	}
	if p.state == failing {
		p.out = appendGoodbye(p.Out(), p.goodbye, p.goodbyeWhy)
		p.state = leaving
		p.closeAt = l.now().Add(l.opts.SlowTimeout)
		p.in.release(&l.pool)
		p.aside.discard()
		l.watch(p, paceFast)
	}
	if len(p.out) > 0 {
		if held := p.wire.buffered(); held > 0 && held+len(p.out) > l.opts.HardCap {
			l.slowConsumer(p, held+len(p.out))
			return
		}
		l.counters.bytesOut.Add(uint64(len(p.out)))
		l.counters.writes.Add(1)
		l.adjustUnsentLimit(p)
		ok := p.wire.write(p.out)
		l.recycle(p)
		if !ok {
			return
		}
	}
	l.count(p)
	held := p.wire.buffered()
	if held > l.opts.HardCap {
		l.slowConsumer(p, held)
		return
	}
	if held > 0 {
		l.watch(p, paceSlow)
	}
	l.finishLeaving(p, held)
}

// adjustUnsentLimit lowers the kernel's limit on unsent output for p while the budget is congested and the client is
// not known to read. A client that does not read is then detected sooner.
func (l *loop) adjustUnsentLimit(p *peer) {
	narrow := l.server.budget.congested(0) && p.wire.written() < readerBytes
	if narrow == p.narrow {
		return
	}
	if p.narrow = narrow; narrow {
		p.wire.limitUnsent(narrowBytes)
	} else {
		p.wire.limitUnsent(unsentBytes)
	}
}

// recycle returns p's output buffer to the pool, and remembers its approximate size for the next one.
func (l *loop) recycle(p *peer) {
	if p.out == nil {
		return
	}
	p.outHint = min(max(len(p.out), p.outHint/2), batchBytes)
	l.pool.put(p.out)
	p.out = nil
}

func (l *loop) overHighWater(p *peer) bool { return p.wire.buffered() > l.opts.HighWater }

// chokeIfOver suspends the parsing of p if its unsent output exceeds the high-water mark. Ticks check it again, because
// there is no notification when output drains.
func (l *loop) chokeIfOver(p *peer) {
	if p.state == serving && l.overHighWater(p) {
		l.choke(p)
	}
}

func (l *loop) choke(p *peer) {
	p.choked = true
	l.watch(p, paceFast)
}

// fail starts to close a connection with a GOODBYE. The GOODBYE is written at the end of the loop entry, after any
// output that the Handler appends until then.
func (l *loop) fail(p *peer, status protocol.Status, why string) {
	if p.state != serving {
		return
	}
	p.state = failing
	p.goodbye, p.goodbyeWhy = status, why
	if l.opts.Cluster && (status == protocol.Draining || status == protocol.StoreFailed) {
		p.goodbye = protocol.Internal
	}
	l.server.countGoodbye(p.goodbye)
	// A connection that is closed to make room gives up its place at once, and lingers like a refused one.
	if status == protocol.TooManyConnections && p.admitted {
		p.admitted = false
		l.server.served.Add(-1)
		l.server.closedByBroker.Add(1)
	}
	switch status {
	case protocol.Draining, protocol.TooManyConnections, protocol.StoreFailed:
		// These affect many connections at once, and the broker logs their cause itself.
	default:
		l.log.Info("closing a connection", "peer", p.addr, "status", status, "reason", why)
	}
	l.markDirty(p)
}

// slowConsumer closes p immediately, because a GOODBYE would only queue behind the unread output.
func (l *loop) slowConsumer(p *peer, waiting int) {
	l.fail(p, protocol.SlowConsumer, fmt.Sprintf("the client has not read %d bytes of answers", waiting))
	p.wire.abort()
}

// finishLeaving sends FIN once a leaving peer has no unsent output (held is 0). Closing the socket instead would reset
// the connection if there is unread input, and destroy data that the client has not read yet.
func (l *loop) finishLeaving(p *peer, held int) {
	if p.state != leaving || held > 0 {
		return
	}
	if !p.admitted && !p.refusal && !l.server.mayLinger(p) {
		p.wire.close()
		return
	}
	p.wire.closeWrite()
	p.state = lingering
	p.closeAt = l.now().Add(lingerTimeout)
	l.watch(p, paceSlow)
}

// appendGoodbye appends a GOODBYE frame to dst.
func appendGoodbye(dst []byte, status protocol.Status, why string) []byte {
	start := len(dst)
	dst = protocol.BeginFrame(dst, protocol.Header{
		Opcode: protocol.OpGoodbye, Flags: protocol.FlagPush, Status: status,
	})
	body := protocol.ErrorBody{Message: why}
	dst = body.Append(dst)
	protocol.EndFrame(dst, start)
	return dst
}
