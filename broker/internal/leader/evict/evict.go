// Package evict frees the memory of log chunks that are unlikely to be read again (see mmaplog.Log.Evict): those in
// which every message was delivered to every subscription of its topic. It counts the expected deliveries of each
// chunk, so it never searches for the oldest undelivered message.
//
// The count is a heuristic. A new group or a redelivery costs a disk read, and a message that is recalled or purged
// keeps its chunk in memory until the operating system reclaims it.
package evict

import (
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/stats"
	"github.com/leasemq/leasemq/internal/system/background"
)

// Evictor is the background loop that frees the chunks.
type Evictor struct {
	*node.Node
	Loop   background.Loop
	next   atomic.Uint64 // the loop runs again when this position is durable; 0 if the loop is not started
	unread unread        // guarded by the journal lock
}

// evictChunk is the unit of eviction, in bytes.
const evictChunk = 8 << 20

// backlogShare limits the chunks kept for undelivered messages to 1/backlogShare of the machine's memory.
const backlogShare = 4

// unread counts the deliveries that each chunk of the log still expects.
type unread struct {
	first  uint64         // number of chunks[0]
	chunks []expectations // chunks outside this range expect no deliveries
	seen   uint64         // take has examined the chunks below this number
	over   []uint64       // examined chunks whose last delivery has happened since
	kept   int            // number of examined chunks that stay in memory
	most   int            // limit on kept; 0 means no limit
}

type expectations struct {
	deliveries uint32 // still expected
	kept       bool
}

// begin excludes the chunks up to and including the one at position, because their deliveries were not counted.
func (u *unread) begin(position uint64) { u.seen = position/evictChunk + 1 }

// add counts a message that will be delivered to the given number of subscriptions.
func (u *unread) add(position uint64, readers int) {
	if readers == 0 {
		return
	}
	if len(u.chunks) == 0 {
		u.first = position / evictChunk
	}
	i := position/evictChunk - u.first
	for uint64(len(u.chunks)) <= i {
		u.chunks = append(u.chunks, expectations{})
	}
	u.chunks[i].deliveries += uint32(readers)
}

// read counts one delivery of the message at position.
func (u *unread) read(position uint64) {
	chunk := position / evictChunk
	x := u.at(chunk)
	if x == nil || x.deliveries == 0 {
		return
	}
	if x.deliveries--; x.deliveries == 0 && chunk < u.seen {
		u.over = append(u.over, chunk)
		if x.kept {
			x.kept = false
			u.kept--
		}
	}
}

// at returns the entry of a chunk, or nil if the chunk has none.
func (u *unread) at(chunk uint64) *expectations {
	if chunk < u.first || chunk-u.first >= uint64(len(u.chunks)) {
		return nil
	}
	return &u.chunks[chunk-u.first]
}

// take returns the chunks below upTo that can now be evicted. Beyond the limit on kept chunks it also returns the
// newest unread ones, because a backlog is read from its beginning. Those are returned again after their last delivery.
func (u *unread) take(upTo uint64) (over []uint64) {
	over, u.over = u.over, nil
	for ; (u.seen+1)*evictChunk <= upTo; u.seen++ {
		switch x := u.at(u.seen); {
		case x == nil || x.deliveries == 0 || u.most > 0 && u.kept == u.most:
			over = append(over, u.seen)
		default:
			x.kept = true
			u.kept++
		}
	}
	for len(u.chunks) > 0 && u.first < u.seen && u.chunks[0].deliveries == 0 {
		u.first, u.chunks = u.first+1, u.chunks[1:]
	}
	return over
}

// Expect notes that the message at a log position will be delivered to the given number of subscriptions.
func (ev *Evictor) Expect(position uint64, readers int) { ev.unread.add(position, readers) }

// Delivered notes that one subscription has received or skipped the message at a log position.
func (ev *Evictor) Delivered(position uint64) { ev.unread.read(position) }

// Start starts the loop, which considers only what is appended from now on.
func (ev *Evictor) Start() {
	ev.unread.begin(ev.Log.Appended())
	ev.unread.most = int(stats.MemoryBytes() / backlogShare / evictChunk)
	ev.next.Store((ev.unread.seen + 1) * evictChunk)
	ev.Loop.Start(nil, func(background.Run) time.Duration {
		ev.Evict()
		return background.Never
	})
}

// Evict frees the chunks that have become durable or fully delivered since the last call. It takes the lock.
func (ev *Evictor) Evict() {
	if ev.unread.seen == 0 { // a test calls it without Start
		ev.unread.begin(ev.Log.Appended())
	}
	upTo := ev.Log.Evictable()
	over := func() []uint64 {
		ev.Lock()
		defer ev.Unlock()
		return ev.unread.take(upTo)
	}()
	for _, chunk := range over {
		ev.Log.Evict(chunk*evictChunk, (chunk+1)*evictChunk)
	}
	ev.next.Store(upTo + evictChunk)
}

// OnFlush is called by the log after each flush. It needs no lock.
func (ev *Evictor) OnFlush() {
	if next := ev.next.Load(); next != 0 && ev.Log.Evictable() >= next {
		ev.Loop.Kick()
	}
}
