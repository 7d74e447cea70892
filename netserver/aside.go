package netserver

import (
	"slices"
	"sort"

	"github.com/leasemq/leasemq/internal/system/netconn"
	"github.com/leasemq/leasemq/protocol"
)

// A request that the Handler refuses is set aside, so that the heartbeats behind it are still served. The Handler
// divides the requests of a connection into lanes. Those of one lane keep their order, so they are set aside too.
//
// The lanes that wait take turns, and get equal shares of the bytes that the Handler accepts, whatever the size of their
// requests (start-time fair queueing). A request that is refused does not hold up other lanes, because another loop may
// go on taking the room that it waits for.

// laneHandler is the optional part of a Handler that lets the loop set requests aside. See netconn.Handler.
type laneHandler interface {
	Lane(protocol.Opcode) int
}

// asideHandler is the optional part of a Handler that grants memory to the requests that are set aside.
type asideHandler interface {
	AsideBytes() int
}

const (
	// laneTurnBytes is the size from which a turn takes no further request. Smaller requests share one Flush.
	laneTurnBytes = 32 << 10
	// asideFrameBytes is the approximate memory that a frame needs in addition to its own bytes.
	asideFrameBytes = 64
)

type frame struct {
	header protocol.Header
	body   []byte
}

func (f frame) size() int { return protocol.HeaderBytes + len(f.body) }

// fitsTurn reports whether a request can be served in a lane's turn. One that may have a large answer cannot, because
// dispatchFrames must ration it (see large.go).
func fitsTurn(op protocol.Opcode) bool { return op.LargeAnswerBytes() == 0 }

// aside holds a connection's requests that are set aside. Each has an allocation of its own. One buffer would stay at
// twice the size of its contents for as long as the overload lasts, and use up the budget.
type aside struct {
	lanes  [netconn.NumLanes]lane
	frames int
	bytes  int
}

type lane struct {
	frames   []frame // oldest first
	inLine   bool
	position uint64 // see line
}

func (a *aside) memory() int { return a.bytes + a.frames*asideFrameBytes }

// add appends a copy of f to one of the lanes.
func (a *aside) add(to *lane, f frame) {
	to.frames = append(to.frames, frame{f.header, slices.Clone(f.body)})
	a.frames++
	a.bytes += f.size()
}

func (a *aside) removeFirst(from *lane) {
	a.frames--
	a.bytes -= from.frames[0].size()
	from.frames[0] = frame{}
	if from.frames = from.frames[1:]; len(from.frames) == 0 {
		from.frames = nil
	}
}

// discard drops the requests of a connection that is ending. Its lanes leave the line at their next turn.
func (a *aside) discard() {
	for i := range a.lanes {
		a.lanes[i].frames = nil
	}
	a.frames, a.bytes = 0, 0
}

// dueLane returns a lane whose first request needs no turn, or nil.
func (a *aside) dueLane() *lane {
	for i := 0; a.frames > 0 && i < netconn.NumLanes; i++ {
		if n := &a.lanes[i]; len(n.frames) > 0 && !n.needsTurn() {
			return n
		}
	}
	return nil
}

func (n *lane) needsTurn() bool { return len(n.frames) > 0 && fitsTurn(n.frames[0].header.Opcode) }

// line holds the lanes that wait for a turn, sorted by their positions. A lane's position grows by the bytes of its
// turns, so the first lane is the one that has had least.
type line struct {
	waiters []waiter
	// position is the highest at which a turn has begun. No turn begins lower, so a lane earns no credit while it is
	// empty or refused.
	position uint64
}

type waiter struct {
	peer *peer
	lane *lane
}

// join adds a lane to the line if it needs a turn and is not there yet. It reports whether it did.
func (q *line) join(w waiter) bool {
	n := w.lane
	if n.inLine || !n.needsTurn() {
		return false
	}
	n.inLine, n.position = true, max(n.position, q.position)
	at := sort.Search(len(q.waiters), func(i int) bool { return q.waiters[i].lane.position > n.position })
	q.waiters = slices.Insert(q.waiters, at, w)
	return true
}

// endTurn removes the lane at index i, and charges it for a turn of so many bytes.
func (q *line) endTurn(i, bytes int) {
	n := q.waiters[i].lane
	q.waiters = slices.Delete(q.waiters, i, i+1)
	q.position = max(q.position, n.position)
	n.inLine, n.position = false, q.position+uint64(bytes)
}

func (l *loop) laneOf(p *peer, op protocol.Opcode) *lane { return &p.aside.lanes[l.lanes.Lane(op)] }

// mustFollowAside reports whether a new request must wait behind others of its lane.
func (l *loop) mustFollowAside(p *peer, op protocol.Opcode) bool {
	return p.aside.frames > 0 && len(l.laneOf(p, op).frames) > 0
}

// maySetAside reports whether a request that the Handler has refused can be set aside. Otherwise p must stall.
func (l *loop) maySetAside(p *peer, op protocol.Opcode) bool {
	return l.lanes != nil && p.greeted && fitsTurn(op)
}

// joinLine puts the lanes of p that need a turn into the line.
func (l *loop) joinLine(p *peer) {
	for i := 0; p.aside.frames > 0 && i < netconn.NumLanes; i++ {
		l.line.join(waiter{p, &p.aside.lanes[i]})
	}
}

// giveLaneTurns gives turns until the Handler has refused the first request of every lane in the line.
func (l *loop) giveLaneTurns() {
	for i := 0; i < len(l.line.waiters); {
		w := l.line.waiters[i]
		p := w.peer
		bytes := l.takeTurn(w)
		if bytes == 0 && p.state == serving {
			i++
			continue
		}
		l.line.endTurn(i, bytes)
		switch {
		case p.state != serving:
		case l.line.join(w), p.stalled, p.choked:
			l.count(p)
		default:
			l.parse(p, nil) // serves a request that needs no turn, and resumes the timeout of a partial frame
		}
	}
}

// takeTurn presents the first requests of a lane to the Handler, and returns the bytes that it has accepted.
func (l *loop) takeTurn(w waiter) (bytes int) {
	p := w.peer
	l.call(p, "Frame or Flush", func() {
		for bytes < laneTurnBytes && p.state == serving && w.lane.needsTurn() {
			f := w.lane.frames[0]
			if !l.handler.Frame(p, f.header, f.body) {
				break
			}
			p.aside.removeFirst(w.lane)
			bytes += f.size()
			l.counters.frames.Add(1)
		}
		if bytes > 0 {
			l.handler.Flush(p)
		}
	})
	return bytes
}
