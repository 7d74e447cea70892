package keytable

import "github.com/leasemq/leasemq/protocol"

// This file lists the keys of a group for operators, and says why their jobs are blocked.

// KeyInfo describes an active key of a group.
type KeyInfo struct {
	Hash    uint64
	Running uint32 // leased messages, plus holds on the key
	Waiting uint64 // messages that are due and wait for the key
	Limit   Limit
	// Sub, Queue and Offset identify one of the waiting messages, if there are any.
	Sub    uint32 // subscription id
	Queue  uint16
	Offset uint64
}

// EachKey calls visit for the active keys of a group, one page at a time. It examines at most limit keys of any group,
// beginning at the index from, which is 1 for the first page. It returns the index of the next page, or 0 after the
// last page.
func (t *Table) EachKey(group, from uint32, limit int, visit func(*KeyInfo)) (next uint32) {
	rows := t.keys.Rows
	for k := from; k < rows.End(); k++ {
		if limit--; limit < 0 {
			return k
		}
		if !rows.Used(k) || rows.At(k).group != group || rows.At(k).hash == wholeGroup {
			continue
		}
		info := KeyInfo{Hash: rows.At(k).hash, Limit: t.LimitOf(group, rows.At(k).hash)}
		info.Running = t.holds.perKey[groupKey{group, info.Hash}]
		for l := rows.At(k).firstQueue; l != 0; l = t.keyQueues.At(l).nextOfKey {
			x := t.keyQueues.At(l)
			c := t.cursors.At(x.cursor)
			if c.sub == 0 { // the cursor was dropped
				continue
			}
			info.Running += x.leased
			info.Waiting += uint64(x.ready.count) + uint64(x.blocked)
			if x.hasMessages() {
				info.Sub, info.Queue, info.Offset = t.subs[c.sub].id, c.queue, x.head
			}
			if x.ready.count > 0 {
				info.Offset = t.offsetOf(x.ready.head)
			}
		}
		visit(&info)
	}
	return 0
}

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
	// Cause is what blocks the key unless one of its jobs does (EachJobOfFullKey). If a job blocks the key now, and ends
	// before that scan, the key's next job is then ready.
	Cause protocol.BlockCause
	// Next is a job that waits for the key. With protocol.BlockedByReady, it is one that a pop can take.
	Next KeyJob
}

// BlockedKeyOf describes the key with a hash. ok is false if it has no blocked jobs.
func (t *Table) BlockedKeyOf(group uint32, hash uint64) (key BlockedKey, ok bool) {
	if k := t.keys.Find(group, hash); k != 0 {
		key = t.describeBlocked(k)
	}
	return key, key.Blocked > 0
}

// EachBlockedKey calls visit for the keys of a group that have blocked jobs, until visit returns false. Its pages are
// those of EachKey.
func (t *Table) EachBlockedKey(group, from uint32, limit int, visit func(BlockedKey) bool) (next uint32) {
	rows := t.keys.Rows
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
	row := t.keys.Rows.At(k)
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
			key.Next, hasReady = KeyJob{t.subs[c.sub].id, c.queue, x.head}, x.open
			if x.ready.count > 0 {
				key.Next.Offset = t.offsetOf(x.ready.head)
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
	case room > 0 && t.IsAtBudget(row.group, row.hash):
		key.Cause = protocol.BlockedByBudget
	case room > 0:
		key.Cause = protocol.BlockedByRate
	case leasedOrRevoked > key.Leased:
		key.Cause = protocol.BlockedByRevoked
	default:
		key.Cause = protocol.BlockedByReady
	}
	return key
}

// EachJobOfFullKey calls visit for the leased, requeued and dead jobs of a group whose keys have no room, apart from
// their rates. A key queue only counts those jobs, so finding them takes a scan. The call examines at most limit jobs
// of any group, beginning at the index from, which is 1 for the first page. It returns the index of the next page, or 0
// after the last.
func (t *Table) EachJobOfFullKey(group, from uint32, limit int, visit func(job KeyJob, hash uint64)) (next uint32) {
	g, members := t.keyedGroups[group], t.keyMembers.Rows
	for m := from; g != nil && m < members.End(); m++ {
		if limit--; limit < 0 {
			return m
		}
		if !members.Used(m) {
			continue
		}
		member := members.At(m)
		c := t.cursors.At(member.cursor)
		if c.sub == 0 || t.subs[c.sub].group != group {
			continue
		}
		k := t.keyQueues.At(member.keyQueue).key
		if t.keys.Rows.At(k).hash == NoKey { // it has no limit, and leaseRoomOfKey would walk all queues of the group
			continue
		}
		if room, _, _ := t.leaseRoomOfKey(k); room > 0 {
			continue
		}
		visit(KeyJob{t.subs[c.sub].id, c.queue, member.offset}, t.keys.Rows.At(k).hash)
	}
	return 0
}
