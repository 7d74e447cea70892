package netserver

import (
	"cmp"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// budget is the memory that all connections together may take for what is unread or half received: output that the
// client has not taken, answers that the Handler keeps (conn.Peer.Keep), half frames, and frames that wait. When more
// is needed the slowest connections are closed.
//
// Each loop counts its own peers, when their memory changes and at ticks: nobody tells when output drains. Ticks are
// frequent while more than half of the budget is used, so that counts are never much too high when they matter.
type budget struct {
	limit atomic.Int64
	used  atomic.Int64
	cut   atomic.Uint64 // connections closed for it

	mu      sync.Mutex
	holders map[*peer]struct{} // whose count was above zero; some may hold nothing any more
}

const (
	// countStep is the least change that is counted, so that small answers on their way cost nothing.
	countStep = 4 << 10
	// leastQuiet is for how long a connection counts as quiet at least: among those that move the largest goes first.
	leastQuiet = 10 * time.Millisecond
	// A slow network delivers in bursts. So for each trustBytes that a client has read it may be quiet as long again as one
	// that has read nothing, up to mostTrust times.
	trustBytes = 256 << 10
	mostTrust  = 16
	// spareShare of the budget is freed beyond what is needed, so that connections are not compared for each read.
	spareShare = 16
	// congestedBytes is from how much on answers are made in small steps: more than two connections may hold.
	congestedBytes = 16 << 20
)

// holding is what the budget knows of a peer. Its loop writes it, except that slowest empties it.
type holding struct {
	bytes  atomic.Int64
	since  atomic.Int64 // when the client last took or sent something, in ns; 0: nothing waits for it
	taken  atomic.Int64 // bytes of output that the client had got at the last tick that found it behind
	doomed atomic.Bool  // it is being closed, and counts no more
	listed bool         // in budget.holders; the loop's
}

func (b *budget) lacks(need int) bool { return b.used.Load()+int64(need) > b.limit.Load() }
func (b *budget) crowded() bool       { return b.used.Load() > b.limit.Load()/2 }

func (b *budget) congested(more int) bool {
	return b.used.Load()+int64(more) > min(congestedBytes, b.limit.Load()/2)
}

// set counts bytes for p.
func (b *budget) set(p *peer, bytes int64) {
	if p.holding.doomed.Load() {
		bytes = 0
	}
	b.used.Add(bytes - p.holding.bytes.Swap(bytes))
	if bytes > 0 && !p.holding.listed {
		p.holding.listed = true
		b.mu.Lock()
		b.holders[p] = struct{}{}
		b.mu.Unlock()
	}
}

// forget ends the counting of a peer that is gone.
func (b *budget) forget(p *peer) {
	p.holding.doomed.Store(true)
	b.set(p, 0)
	if p.holding.listed {
		b.mu.Lock()
		delete(b.holders, p)
		b.mu.Unlock()
	}
}

// slowest takes connections out of the budget until need bytes fit in, and returns them: they are to be closed. Those
// that hold much and have taken nothing for long come first: what counts is bytes times time. Connections for which
// nothing waits but the broker itself come last, or not at all if waiting is enough: patient.
func (b *budget) slowest(need int, now time.Time, patient bool) []*peer {
	b.mu.Lock()
	defer b.mu.Unlock()
	excess := b.used.Load() + int64(need) - b.limit.Load()
	if excess <= 0 {
		return nil
	}
	excess += b.limit.Load() / spareShare
	type candidate struct {
		peer   *peer
		weight float64
	}
	list := make([]candidate, 0, len(b.holders))
	for p := range b.holders {
		quiet := time.Nanosecond
		if since := p.holding.since.Load(); since != 0 {
			quiet = max(leastQuiet, now.Sub(time.Unix(0, since)))
		} else if patient {
			continue
		}
		if bytes := p.holding.bytes.Load(); bytes > 0 {
			trust := float64(min(1+p.holding.taken.Load()/trustBytes, mostTrust))
			list = append(list, candidate{p, float64(bytes) * quiet.Seconds() / trust})
		}
	}
	slices.SortFunc(list, func(a, b candidate) int { return cmp.Compare(b.weight, a.weight) })
	var cut []*peer
	for _, c := range list {
		if excess <= 0 {
			break
		}
		c.peer.holding.doomed.Store(true)
		bytes := c.peer.holding.bytes.Swap(0)
		b.used.Add(-bytes)
		excess -= bytes
		cut = append(cut, c.peer)
	}
	b.cut.Add(uint64(len(cut)))
	return cut
}

// count brings what p holds into the budget.
func (l *loop) count(p *peer) {
	held := p.wire.buffered()
	since, inSystem := int64(0), 0
	switch {
	case held > 0 && p.backedUp:
		since = p.takenAt.UnixNano()
		inSystem = p.unacked
	case held > 0: // until the next tick
		if since = p.holding.since.Load(); since == 0 {
			since = l.now().UnixNano()
		}
	case !p.partialAt.IsZero():
		since = p.receivedAt.UnixNano()
	}
	if since != p.holding.since.Load() {
		p.holding.since.Store(since)
	}
	bytes := int64(cap(p.in.buf) + held + inSystem + p.kept)
	if change := bytes - p.holding.bytes.Load(); change == 0 || bytes > 0 && -countStep < change && change < countStep {
		return
	}
	l.server.budget.set(p, bytes)
}

// makeRoom closes the slowest connections if need bytes do not fit into the budget. No method of a Handler may be on
// the stack.
func (l *loop) makeRoom(need int, patient bool) {
	b := &l.server.budget
	if !b.lacks(need) {
		return
	}
	for _, p := range l.watched {
		if p.state != dead {
			l.count(p)
		}
	}
	for _, p := range b.slowest(need, l.now(), patient) {
		if p.loop == l {
			l.cut(p)
			continue
		}
		p.loop.execute(func() {
			p.loop.enter()
			defer p.loop.leave()
			p.loop.cut(p)
		})
	}
}

// settleBudget makes room when an entry ends: for what it has kept, and for a request that waits. Where only the
// broker's own work is waited for, that request is looked at again with the next tick.
func (l *loop) settleBudget() {
	l.makeRoom(0, false)
	if l.needed == 0 {
		return
	}
	l.makeRoom(l.needed, true)
	if l.server.budget.lacks(l.needed) {
		l.raisePace(paceFast)
	} else {
		l.wakeUp()
	}
	l.needed = 0
}

// cut closes a connection for want of room.
func (l *loop) cut(p *peer) {
	why := fmt.Sprintf("%d bytes of answers are not read or not ready, and %d of requests not complete or not taken; "+
		"the broker needs the memory for others (--limit unread=%d)", p.wire.buffered()+p.kept, p.in.len(), l.server.budget.limit.Load())
	l.fail(p, protocol.SlowConsumer, why)
	if p.wire.buffered() > 0 {
		p.wire.abort() // a GOODBYE would wait behind what the client does not read
	}
}
