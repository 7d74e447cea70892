package front

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/broker/internal/leader"
	"github.com/leasemq/leasemq/protocol"
)

// Pop answers are large, and their leases start at the grant, so messages are granted only when they can be sent soon.
// While popOutput bytes of such answers are on their way to a connection, its pops are held back. They wait like pops
// that found no message, and are retried when the kernel has accepted enough output.
//
// The output is congested while all connections together have much unsent data. Each connection then has about one
// answer on its way, whose size grows with what the client has read so far. Clients that do not read therefore cost
// little time and memory, and get few leases.

// popOutput is how many bytes of pop answers may be on their way to a connection, though one answer always may. It does
// not exceed what the network server buffers before it stops reading requests.
const popOutput = 4 << 20

// During congestion an answer is limited to 1/takenShare of what its client has read, but not below minAnswerBytes.
const (
	takenShare     = 8
	minAnswerBytes = 64 << 10
)

// output tracks the pop answers that are on their way to a connection.
type output struct {
	// granted counts their bytes from the grant until the loop sees that the kernel has accepted them.
	granted atomic.Int64
	// taken is the total that the kernel has accepted. still says that it accepted nothing between the last two ticks
	// that checked the connection. Only the loop writes them.
	taken atomic.Int64
	still atomic.Bool

	// Only the loop uses these fields.
	handed      int  // the part of granted that the network server has received
	watched     bool // the connection is in Loop.full or Loop.still
	takenAtTick int64
	movedAt     time.Duration // when a tick last saw taken change, on the monotonic clock
}

// Congested reports whether all connections together have much unsent output, counting answers not yet encoded.
func (c *conn) Congested() bool { return c.peer.Congested(int(c.loop.front.unencoded.Load())) }

// congestedBytes returns the most message bytes in one answer to c during congestion.
func (c *conn) congestedBytes() int {
	return int(min(max(c.output.taken.Load()/takenShare, minAnswerBytes), protocol.MaxPopBytes))
}

// Room returns how many of n bytes the next pop answer may have. 0 means that nothing may be granted.
func (c *conn) Room(n int) int {
	granted := int(c.output.granted.Load())
	if !c.Congested() {
		if granted == 0 || granted+n <= popOutput {
			return n
		}
	} else if most := c.congestedBytes(); granted < most/2 {
		return min(n, most)
	}
	return 0
}

// Granted implements leader.Receiver.
func (c *conn) Granted(n int) { c.output.granted.Add(int64(n)) }

// WatchRoom implements leader.Receiver.
func (c *conn) WatchRoom() {
	c.loop.put(inboxItem{call: func() { c.loop.watch(c) }})
	c.loop.wakeSoon()
}

// handed records that the network server has received a pop answer that counts n bytes.
func (l *Loop) handed(c *conn, n int) {
	c.output.handed += n
	if n > 0 && c.output.watched {
		l.wake() // the network server writes before the wake-up
	}
}

// countTaken subtracts the bytes that the kernel has accepted from the outstanding output.
func (c *conn) countTaken() {
	o := &c.output
	if o.handed == 0 {
		return
	}
	if taken := o.handed - c.peer.Unsent(); taken > 0 {
		o.handed -= taken
		o.taken.Add(int64(taken))
		o.still.Store(false)
		o.granted.Add(-int64(taken))
	}
}

// keep adds n, which may be negative, to the bytes of answers that are not yet in the connection's output buffer. They
// count against the memory that all connections share.
func (c *conn) keep(n int) {
	c.kept += n
	c.peer.Keep(n)
}

// dropGated frees the large gated answers of a closed connection.
func (l *Loop) dropGated(c *conn) {
	if c.kept < ownBytes {
		return
	}
	for i := l.gated.head; i < len(l.gated.items); i++ {
		if a := &l.gated.items[i]; a.conn == c && a.chunk == nil {
			a.frame = nil
		}
	}
}

// watch has the loop poll the output of c until there is room.
func (l *Loop) watch(c *conn) {
	if c.closed || c.output.watched {
		return
	}
	c.output.watched, c.output.takenAtTick = true, -1
	l.full = append(l.full, c)
	l.wake()
}

// A wake-up checks fewFull connections of Loop.full in turn, and a tick checks all of them. A connection whose client
// has read nothing for stillTicks moves to Loop.still. A tick checks fewFull of those, or enough to cover all of them
// within stillTicks.
const (
	fewFull    = 64
	stillTicks = 25
)

// serveHeldBack resumes the pops of connections that have room again. The ticker wakes the loop while pops are held
// back.
func (l *Loop) serveHeldBack() {
	if len(l.full)+len(l.still) == 0 {
		return
	}
	n := min(len(l.full), fewFull)
	tick := l.ticked.Swap(false)
	var now time.Duration
	if tick {
		now = l.front.Clock.Mono()
		some := min(len(l.still), max(fewFull, len(l.still)/stillTicks))
		l.full = append(l.full, l.still[:some]...)
		l.still = slices.Delete(l.still, 0, some)
		n = len(l.full)
	}
	var ready []*conn
	for _, c := range l.full[:n] {
		if c.closed {
			continue
		}
		switch c.countTaken(); {
		case c.Room(protocol.MaxPopBytes) > 0:
			c.output.watched = false
			c.output.still.Store(false)
			ready = append(ready, c)
		case tick && c.output.stillFor(now) >= stillTicks*leader.FineTick:
			l.still = append(l.still, c)
		default:
			l.full = append(l.full, c)
		}
	}
	l.full = slices.Delete(l.full, 0, n)
	if len(ready) == 0 {
		return
	}
	l.withLeader(func(ld *leader.Leader) {
		for _, c := range ready {
			ld.ResumePops(&c.pops)
		}
		l.serve()
	})
}

// stillFor returns how long the kernel has accepted none of the pending output. It is called on ticks.
func (o *output) stillFor(now time.Duration) time.Duration {
	still := o.handed > 0 && o.taken.Load() == o.takenAtTick
	if o.still.Store(still); !still {
		o.takenAtTick, o.movedAt = o.taken.Load(), now
	}
	return now - o.movedAt
}

// MaxAnswerBytes returns the most record bytes in an answer to PEEK. A single record may exceed it.
func (c *conn) MaxAnswerBytes() int {
	if c.Congested() {
		return c.congestedBytes()
	}
	return protocol.MaxPopBytes
}
