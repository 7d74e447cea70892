package netserver

import (
	"fmt"

	"github.com/leasemq/leasemq/protocol"
)

// writeOut writes what p has, its GOODBYE too if one is owed, with one write. It is called when no Handler
// method is on the stack, or, within a batch, after its Flush.
func (l *loop) writeOut(p *peer) {
	if p.state == dead {
		l.recycle(p)
		return
	}
	if p.state == failing {
		p.out = appendGoodbye(p.Out(), p.goodbye, p.goodbyeWhy)
		p.state = leaving
		p.endBy = l.now().Add(l.opts.SlowTimeout)
		p.in.release(&l.pool)
		l.watch(p, paceFast)
	}
	if len(p.out) > 0 {
		if held := p.wire.buffered(); held > 0 && held+len(p.out) > l.opts.HardCap {
			l.slowConsumer(p, held+len(p.out))
			return
		}
		l.counters.bytesOut.Add(uint64(len(p.out)))
		l.counters.writes.Add(1)
		l.fitUnsent(p)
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

// fitUnsent has the system accept less from p while much is unread and its client is not known to read. So it shows
// sooner that the client does not.
func (l *loop) fitUnsent(p *peer) {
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

// recycle gives p's output buffer back and remembers roughly how large it grew.
func (l *loop) recycle(p *peer) {
	if p.out == nil {
		return
	}
	p.outHint = min(max(len(p.out), p.outHint/2), batchBytes)
	l.pool.put(p.out)
	p.out = nil
}

func (l *loop) overHighWater(p *peer) bool { return p.wire.buffered() > l.opts.HighWater }

// chokeIfOver stops the parsing of a peer whose client does not read. A tick looks at it again: nobody
// tells when the output drains.
func (l *loop) chokeIfOver(p *peer) {
	if p.state == serving && l.overHighWater(p) {
		l.choke(p)
	}
}

func (l *loop) choke(p *peer) {
	p.choked = true
	l.watch(p, paceFast)
}

// fail makes a GOODBYE owed. It is written when the loop entry ends, behind all that the Handler still
// appends in it.
func (l *loop) fail(p *peer, status protocol.Status, why string) {
	if p.state != serving {
		return
	}
	p.state = failing
	p.goodbye, p.goodbyeWhy = status, why
	if l.opts.Cluster && (status == protocol.Draining || status == protocol.StoreFailed) {
		p.goodbye = protocol.Internal
	}
	l.server.said(p.goodbye)
	if status == protocol.TooManyConnections && p.admitted { // it makes room for others, so it lingers as a refused one
		p.admitted = false
		l.server.served.Add(-1)
		l.server.closedByBroker.Add(1)
	}
	switch status {
	case protocol.Draining, protocol.TooManyConnections, protocol.StoreFailed:
		// These come in crowds, and the broker says once itself what is the matter.
	default:
		l.log.Info("closing a connection", "peer", p.addr, "status", status, "reason", why)
	}
	l.markDirty(p)
}

// slowConsumer closes p at once: a GOODBYE would wait behind what the client does not read.
func (l *loop) slowConsumer(p *peer, waiting int) {
	l.fail(p, protocol.SlowConsumer, fmt.Sprintf("%d bytes of answers are not read", waiting))
	p.wire.abort()
}

// finishLeaving sends FIN once the last byte is out. Closing at once would, where input is still unread, reset the
// connection and destroy what the client has not read yet.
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
	p.endBy = l.now().Add(lingerTimeout)
	l.watch(p, paceSlow)
}

// appendGoodbye encodes the last frame of a connection.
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
