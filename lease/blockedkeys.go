package lease

import "github.com/leasemq/leasemq/protocol"

// This file tells operators why the jobs of a key are blocked. A keyQueue only counts its leased, requeued and dead
// messages, so finding one of them takes a scan of the key members.

// KeyJob is a job that belongs to an order key.
type KeyJob struct {
	Sub    uint32 // subscription id
	Queue  uint16
	Offset uint64
}

// BlockedKey is a key of a group that has blocked jobs.
type BlockedKey struct {
	Hash    uint64
	Blocked uint64
	Leased  uint32
	// Cause is what blocks the key unless EachBlockingJob finds a job of it. If a job blocks the key now, and ends before
	// that scan, the key's next job is then ready.
	Cause protocol.BlockCause
	// Next is a job that waits for the key. With protocol.BlockedByReady, it is one that a pop can take.
	Next KeyJob
}

// BlockedKeyOf describes the key with a hash. ok is false if it has no blocked jobs.
func (t *Table) BlockedKeyOf(group uint32, hash uint64) (key BlockedKey, ok bool) {
	if k := t.keys.find(group, hash); k != 0 {
		key = t.describeBlocked(k)
	}
	return key, key.Blocked > 0
}

// EachBlockedKey calls visit for the keys of a group that have blocked jobs, until visit returns false. Its pages are
// those of EachKey.
func (t *Table) EachBlockedKey(group, from uint32, limit int, visit func(BlockedKey) bool) (next uint32) {
	rows := t.keys.rows
	for k := from; k < rows.End(); k++ {
		if limit--; limit < 0 {
			return k
		}
		if !rows.Used(k) || rows.At(k).group != group {
			continue
		}
		if key := t.describeBlocked(k); key.Blocked > 0 && !visit(key) {
			limit = 0
		}
	}
	return 0
}

func (t *Table) describeBlocked(k uint32) BlockedKey {
	row := t.keys.rows.At(k)
	key, hasReady := BlockedKey{Hash: row.hash}, false
	for l := row.firstQueue; l != 0; l = t.keyQueues.At(l).nextOfKey {
		x := t.keyQueues.At(l)
		c := t.cursors.At(x.cursor)
		if c.sub == 0 { // the cursor was dropped
			continue
		}
		key.Leased += x.leased
		key.Blocked += uint64(x.messages() - t.readyIn(l))
		if x.hasMessages() && !hasReady {
			key.Next, hasReady = KeyJob{t.subs.At(c.sub).id, c.queue, x.head}, x.open
			if x.ready.count > 0 {
				key.Next.Offset = t.entries.At(x.ready.head).offset
			}
		}
	}
	if key.Blocked == 0 {
		return key
	}
	switch room, leasedOrRevoked, _ := t.leaseRoomOfKey(k); {
	case hasReady:
		key.Cause = protocol.BlockedByReady
	case t.LimitOf(row.group, row.hash).Running == 0:
		key.Cause = protocol.BlockedByPause
	case room > 0:
		key.Cause = protocol.BlockedByRate
	case leasedOrRevoked > key.Leased:
		key.Cause = protocol.BlockedByRevoked
	default:
		key.Cause = protocol.BlockedByReady
	}
	return key
}

// BlockingJob is a job that keeps other jobs of its key from starting.
type BlockingJob struct {
	KeyJob
	Hash    uint64 // of the key
	Cause   protocol.BlockCause
	SinceMs int64 // when it entered its state, on the lease clock
}

// EachBlockingJob calls visit for the jobs of a group that block their keys. It examines at most limit jobs of any group,
// beginning at the index from, which is 1 for the first page. It returns the index of the next page, or 0 after the last.
func (t *Table) EachBlockingJob(group, from uint32, limit int, visit func(BlockingJob)) (next uint32) {
	g, members := t.keyedGroups[group], t.keyMembers.rows
	for m := from; g != nil && m < members.End(); m++ {
		if limit--; limit < 0 {
			return m
		}
		if !members.Used(m) {
			continue
		}
		member := members.At(m)
		c := t.cursors.At(member.cursor)
		if c.sub == 0 || t.subs.At(c.sub).group != group {
			continue
		}
		k := t.keyQueues.At(member.keyQueue).key
		if t.keys.rows.At(k).hash == NoKey { // it has no limit, and leaseRoomOfKey would walk all queues of the group
			continue
		}
		if room, _, _ := t.leaseRoomOfKey(k); room > 0 {
			continue
		}
		e := t.entries.At(t.index.Get(member.cursor, &c.entries, member.offset))
		if cause, blocks := g.causeOf(e); blocks {
			job := KeyJob{t.subs.At(c.sub).id, c.queue, member.offset}
			visit(BlockingJob{job, t.keys.rows.At(k).hash, cause, e.sinceMs})
		}
	}
	return 0
}

// causeOf returns how e takes room from its key, as leaseRoomOfKey counts it.
func (g *keyedGroup) causeOf(e *entry) (cause protocol.BlockCause, blocks bool) {
	switch {
	case e.state == leased:
		return protocol.BlockedByLeased, true
	case e.state == dead:
		return protocol.BlockedByDead, g.Ordered && g.HoldDead
	case e.suspended():
		return protocol.BlockedBySuspended, g.Ordered && !e.ready
	}
	return protocol.BlockedByRetrying, g.Ordered && e.state == requeued && !e.ready
}
