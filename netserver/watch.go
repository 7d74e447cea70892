package netserver

import (
	"fmt"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// pace is how often a loop must examine its watched peers.
type pace int32

const (
	paceNone pace = iota
	paceSlow      // for timeouts of seconds
	paceFast      // for polling unsent output, and during a shutdown
)

var paceInterval = [...]time.Duration{paceSlow: 250 * time.Millisecond, paceFast: 10 * time.Millisecond}

// Examining a peer costs a system call. If a loop watches more than fewWatched peers, ticks therefore skip a peer whose
// client is not reading. The pause is 1/skipDivisor of the time since its last progress, and at most one slow tick.
const (
	fewWatched  = 64
	skipDivisor = 2
)

// watch makes ticks examine p, at least at the pace need.
func (l *loop) watch(p *peer, need pace) {
	if !p.watched {
		p.watched = true
		l.watched = append(l.watched, p)
	}
	p.pace = max(p.pace, need)
	l.raisePace(need)
}

func (l *loop) raisePace(need pace) {
	l.level = max(l.level, need)
	if int32(need) > l.wanted.Load() {
		l.wanted.Store(int32(need))
		l.server.kick()
	}
}

// onTick examines the watched peers, and continues to watch those that still wait for something.
func (l *loop) onTick() {
	l.tickQueued.Store(false)
	l.enter()
	defer l.leave()
	l.produced = 0
	now := l.now()
	list := l.watched
	l.watched = l.spare.watched[:0]
	l.level = paceNone
	for i, p := range list {
		list[i] = nil
		p.watched = false
		if len(list) > fewWatched && p.state == serving && now.Before(p.skipUntil) {
			l.watch(p, p.pace)
			continue
		}
		if p.pace = l.examine(p, now); p.pace != paceNone && p.state != dead {
			l.watch(p, p.pace)
		}
	}
	l.spare.watched = list[:0]
	if l.waiting.Len() > 0 {
		l.wakeUp()
	}
	if l.draining {
		l.level = paceFast
	}
	l.wanted.Store(int32(l.level))
}

// examine applies the timeouts to p, and returns the pace at which p must be examined from now on.
func (l *loop) examine(p *peer, now time.Time) pace {
	switch p.state {
	case serving:
		return l.examineServing(p, now)
	case leaving:
		l.finishLeaving(p, p.wire.buffered())
		if p.state == lingering {
			return paceSlow
		}
		if !now.Before(p.closeAt) {
			p.wire.abort()
		}
		return paceFast
	case lingering:
		if !now.Before(p.closeAt) {
			p.wire.close()
		}
		return paceSlow
	}
	return paceNone // dead, or failing, in which case the GOODBYE is written when this entry ends
}

func (l *loop) examineServing(p *peer, now time.Time) pace {
	need := paceNone
	held := p.wire.buffered()
	defer l.count(p)
	if held == 0 {
		p.backedUp, p.notReading, p.skipUntil = false, false, noTime
	} else {
		if need = paceSlow; l.server.budget.overHalf() {
			need = paceFast
		}
		p.unacked = p.wire.unacked()
		taken := p.wire.written() - uint64(held) - uint64(p.unacked)
		if p.notReading = p.backedUp && taken == p.taken; !p.notReading {
			p.backedUp, p.taken, p.takenAt = true, taken, now
			p.usage.taken.Store(int64(taken))
		} else if now.Sub(p.takenAt) >= l.opts.SlowTimeout {
			l.slowConsumer(p, held)
			return paceNone
		}
		p.skipUntil = now.Add(min(now.Sub(p.takenAt)/skipDivisor, paceInterval[paceSlow]))
	}
	if p.choked && !l.overHighWater(p) {
		p.choked = false
		if !p.stalled {
			l.parse(p, nil)
		}
	}
	switch {
	case p.state != serving:
		return paceNone
	case p.choked:
		return paceFast
	case p.stalled:
		return need
	}
	if !p.greeted {
		if now.Sub(p.openedAt) >= l.opts.HelloTimeout {
			l.fail(p, protocol.Timeout, fmt.Sprintf("no HELLO within %v", l.opts.HelloTimeout))
			return paceNone
		}
		need = paceSlow
	}
	if !p.partialAt.IsZero() {
		if now.Sub(p.partialAt) >= l.opts.FrameTimeout {
			l.fail(p, protocol.Timeout, fmt.Sprintf("a frame did not end within %v of its first byte", l.opts.FrameTimeout))
			return paceNone
		}
		need = paceSlow
	}
	return need
}
