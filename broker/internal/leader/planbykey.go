package leader

import (
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/lease"
)

// This file plans pops for groups that order or limit messages by key (lease/keys.go). A message whose key has no room
// is blocked, and a later pop delivers it once the key has room.

const (
	// keySlice is how many messages with keys one pop may grant or block in one hold of the lock.
	keySlice = 2048
	// blockRounds is how often a new pop tries again in the same hold if it has only blocked messages so far.
	blockRounds = 4
	// maxUnloadedKeys is how many keys one pop skips because their next message is ahead of the cursor or its index
	// entry is not in memory.
	maxUnloadedKeys = 64
)

// byKey is the part of a plan that tracks keys.
type byKey struct {
	on      bool           // keys has an element for each planned or blocked message
	any     bool           // some key is not 0, or the group has a rate, so the record must list the keys
	keys    []uint64       // hashes
	started map[uint64]int // the number of planned messages of each key
	// revisits says that the plan has taken a message outside the turn of its queue, so it may reach a queue twice.
	revisits bool
	lines    map[lineName]lineProgress // only for plans that may revisit a queue
}

// A line is the messages that one key has to deliver in one queue.
type lineName struct {
	key   uint64
	queue uint16
}

// lineProgress says how far a plan has come in a line.
type lineProgress struct {
	passed   int // messages at its head that the plan has dealt with
	suspects int // those among them that keep a place in the key's limits
}

func (b *byKey) reset() {
	if b.on {
		clear(b.started)
		clear(b.lines)
		b.on, b.any, b.revisits, b.keys = false, false, false, b.keys[:0]
	}
}

// begin starts tracking keys. The rows that are already planned get the key 0.
func (b *byKey) begin(rows int) {
	if b.on {
		return
	}
	b.on = true
	if b.started == nil {
		b.started, b.lines = map[uint64]int{}, map[lineName]lineProgress{}
	}
	for range rows {
		b.keys = append(b.keys, 0)
	}
}

// note records the key of a planned or blocked message.
func (b *byKey) note(kind codec.RunKind, key uint64) {
	b.keys = append(b.keys, key)
	b.any = b.any || key != 0
	switch {
	case key == 0 || kind == codec.RunParked:
	case kind == codec.RunJoined: // it may precede the key's blocked messages, which the state does not know yet
		b.started[key] += noMore
	default:
		b.started[key]++
	}
}

// noMore is more messages than any key may start.
const noMore = 1 << 40

// planByKey is planQueue for a group with key rules. Messages whose key the state does not know come first, and are
// either granted or blocked, which records their key.
func (pl *planner) planByKey(w *Pop, p *plan, x *queuePlan, newFirst bool) (exhausted bool) {
	if !pl.planReturned(w, p, x) || !pl.planUnseen(w, p, x) {
		return false
	}
	if newFirst {
		exhausted = pl.planFresh(w, p, x)
		return pl.planKeys(w, p, x) && exhausted
	}
	exhausted = pl.planKeys(w, p, x)
	return pl.planFresh(w, p, x) && exhausted
}

// keyOf returns the key hash of a message, or 0 if the group has no key rules.
func (x *queuePlan) keyOf(entry *consumequeue.Entry) uint64 {
	if !x.ruled {
		return 0
	}
	if x.fair && entry.OrderHash == 0 {
		return lease.NoKey
	}
	return entry.OrderHash
}

// keyHasRoom reports whether the limits of a key allow one more message beyond the planned ones.
func (pl *planner) keyHasRoom(w *Pop, p *plan, x *queuePlan, key uint64) bool {
	return key == 0 || pl.State.Leases.KeyRoom(w.sub, x.q, key, p.nowMs) > p.started[key]
}

// offerStart reports whether a key may start a message of x. If a lower priority level is owed that start, offerStart
// first plans a message of that level.
func (pl *planner) offerStart(w *Pop, p *plan, x *queuePlan, key uint64) bool {
	return !p.lookingAhead && pl.keyHasRoom(w, p, x, key) &&
		(!pl.planOvertaken(w, p, x, key) || pl.keyHasRoom(w, p, x, key))
}

// wouldOvertake reports whether a message of an ordered group must wait until the cursor has passed it. A reset leaves
// dead letters ahead of the cursor, and a lost grant can leave other messages there. The cursor may yet find earlier
// messages of the same key. If a limit stops the cursor, the message goes first, because only that can make room.
func (pl *planner) wouldOvertake(x *queuePlan, offset uint64) bool {
	if !x.ordered || offset < x.pos.Next || pl.blockedLimitReached {
		return false
	}
	room, _ := pl.unsettledRoom(int(x.pos.Waiting), 0)
	return room > 0
}

// block adds a message to the plan as blocked.
func (p *plan) block(q uint16, kind codec.RunKind, offset, key uint64) {
	p.skip(q, kind, offset)
	p.note(kind, key)
}

// linesPlan tracks the planning of a queue's lines.
type linesPlan struct {
	more     bool // a message that could be granted was left out
	stop     bool // no other line of the queue can be planned
	full     bool // the pop has no room for another message
	unloaded int  // lines that were skipped; see maxUnloadedKeys
}

// planKeys plans blocked messages whose keys have room again. It returns false if it left some that could be granted.
func (pl *planner) planKeys(w *Pop, p *plan, x *queuePlan) (exhausted bool) {
	var s linesPlan
	pl.State.Leases.EachOpen(w.sub, x.q, p.nowMs, func(k lease.OpenKey) bool {
		pl.planLine(w, p, x, &s, k, noMore)
		return !s.stop
	})
	return !s.more
}

// planLine plans up to most messages of an open key in the queue of x.
func (pl *planner) planLine(w *Pop, p *plan, x *queuePlan, s *linesPlan, k lease.OpenKey, most int) {
	name, had := lineName{k.Key, x.q}, len(p.rows)
	line := p.lines[name]
	wantsMore := func() bool { return k.Room > p.started[k.Key]+line.suspects && len(p.rows)-had < most }
	if !wantsMore() {
		return // markOpenQueues checks the key again after the grant
	}
	left, all := pl.unsettledRoom(x.unsettled, p.firstDeliveries)
	if left <= 0 { // returned messages are already unsettled and need no room
		if all {
			pl.noteUnsettledLimit() // retryHeldPops continues when any queue settles messages
		}
		s.more, s.stop = s.more || all || line.passed > 0, x.pos.Returned == 0
		if s.stop || line.passed > 0 { // passed may count messages that EachOfKey would now omit
			return
		}
	}
	skip := line.passed
	pl.State.Leases.EachOfKey(k, left <= 0, func(offset uint64, parked bool) bool {
		if skip--; skip >= 0 {
			return true
		}
		if x.room <= 0 { // the end of a lease marks the queue active
			s.stop = true
			return false
		}
		if left, _ := pl.unsettledRoom(x.unsettled, p.firstDeliveries); parked && left <= 0 {
			s.more = true // returned messages may follow this one
			return false
		}
		if pl.wouldOvertake(x, offset) {
			s.unloaded++
			s.more, s.stop = true, s.unloaded == maxUnloadedKeys
			return false
		}
		entry, v := pl.inspect(w.sub, x.slot, offset)
		switch v {
		case notLoaded: // continue with other keys
			s.unloaded++
			p.load, s.more, s.stop = true, true, s.unloaded == maxUnloadedKeys
			return false
		case entryLost:
			pl.indexHole(w, x.q, offset)
			return false
		case filtered, removed:
			line.passed++
			s.stop = !p.skipKnown(x.q, v, offset)
			s.more = s.more || s.stop
			return !s.stop
		}
		if p.suspects && pl.State.Leases.IsSuspect(w.sub, x.q, offset) {
			line.passed++
			line.suspects++
			return wantsMore()
		}
		if pl.planOvertaken(w, p, x, k.Key) && !wantsMore() {
			return false
		}
		kind := codec.RunAgain
		if parked {
			kind = codec.RunUnparked
		}
		if !pl.take(w, p, x, kind, offset, entry, k.Key) {
			s.more, s.stop, s.full = true, true, true
			return false
		}
		if line.passed++; parked {
			x.unsettled++
			pl.noteRead(w.sub, entry.Position)
		} else {
			p.known, p.again = true, true
		}
		return wantsMore()
	})
	if p.revisits || p.levelQueues != 0 {
		p.lines[name] = line
	}
}

// markOpenQueues marks the queues active in which some key has room after a grant. The plan knew only the room before
// the grant.
func (pl *planner) markOpenQueues(slot uint32) {
	pl.State.Leases.OpenQueues(slot, func(q uint16) { pl.subs.markActive(slot, q) })
}

// mayBlock reports whether the limit allows another blocked message. If not, retryKeyBlockedPops continues later.
func (pl *planner) mayBlock(p *plan) bool {
	if p.lookingAhead {
		return len(p.keys) < p.lookAheadRoom
	}
	if pl.State.Leases.Parked()+p.blocked < pl.Limits.Parked {
		return true
	}
	pl.blockedLimitReached = true
	return false
}

// retryKeyBlockedPops retries the pops that the limit on blocked messages held back, once there is room.
func (pl *planner) retryKeyBlockedPops() {
	if pl.blockedLimitReached && pl.State.Leases.Parked() <= pl.Limits.Parked-max(1, pl.Limits.Parked/64) {
		pl.blockedLimitReached = false
		pl.retryAllPops()
	}
}
