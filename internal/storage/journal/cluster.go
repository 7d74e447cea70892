package journal

import (
	"context"
	"math/bits"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/quorum"
	"github.com/leasemq/leasemq/mmaplog"
)

// In a cluster, every node applies a record when it appends it, so the state is always that of the whole local log.
// Only Stable waits for the majority. Nothing is undone in memory: a node whose log must be cut opens it again.

// Await waits until the records below a position can no longer be lost: until they are flushed, and in a cluster also
// committed. It must precede everything irreversible that depends on them, such as deleting a file.
func (j *Journal) Await(ctx context.Context, position uint64) error {
	if j.o.Quorum != nil {
		return j.o.Quorum.Await(ctx, position)
	}
	return j.log.SyncTo(ctx, position)
}

// LastEntry returns the position of the last ENTRY record that the log of a cluster node had when it was opened. If
// the cluster has written none yet, the position is 0 or lies before the cluster's founding.
func (j *Journal) LastEntry() uint64 { return j.lastEntry }

// CommittedAtOpen returns a position below which the files of a cluster node proved all records to be committed when it
// was opened. A snapshot is published, and a segment deleted, only after the records that justify that are committed.
func (j *Journal) CommittedAtOpen() uint64 { return j.committed }

// bufferFree returns how many bytes may still be appended. A leader counts everything that is not stable, so that it
// stops appending when it has no majority.
func (j *Journal) bufferFree() int {
	free := j.log.RingFree()
	if q := j.o.Quorum; q != nil {
		stable := q.Stable()
		free = min(free, j.log.RingBytes()-int(j.log.Appended()-stable))
	}
	return free
}

// DiskRoom returns how many bytes can be appended before the allocated segments are full, and whether the allocation of
// the next segment has failed. In a cluster the result covers a majority, because a record that only the leader can store
// would block all later commits. It needs no lock.
func (j *Journal) DiskRoom() (free int64, full bool) {
	free, full = j.log.DiskFree(), j.log.DiskFull()
	if j.o.Quorum == nil {
		return free, full
	}
	switch followers, end := j.o.Quorum.Followers(), j.log.AllocatedEnd(); {
	case followers.End < end:
		return max(free-int64(end-followers.End), 0), followers.Full
	case followers.End == end:
		return free, full || followers.Full
	}
	return free, full
}

// CloseEntry is quorum.Store.CloseEntry. It needs no claim, but the records that wait to be flushed must not exceed
// mmaplog.SpareBytes.
func (tx *Tx) CloseEntry(term uint64, e *codec.Entry, members []byte) uint64 {
	put := func(h codec.Header, payload []byte) codec.Header {
		h.LeaseMs, h.WallMs = tx.State.LeaseMs, tx.State.WallMs
		tx.j.log.Append(&h, nil, payload, codec.Checksum(0, payload))
		tx.applyToShadow(&h, nil, payload)
		return h
	}
	if members != nil {
		e.Members = put(codec.Header{Type: codec.TypeMembers}, members).Position
	}
	tx.payload = e.Append(tx.payload[:0])
	h := put(codec.Header{Type: codec.TypeEntry, Term: term}, tx.payload)
	tx.checkState(&h)
	return h.Position
}

const (
	checkEveryMs = 5 * 60_000
	// checkedBytes is the largest state that is hashed, as the size of its snapshot. Hashing it holds the lock.
	checkedBytes = 4 << 20
)

// checkState hashes the state at the first entry of each period of the delay clock.
func (tx *Tx) checkState(entry *codec.Header) {
	period, before := entry.WallMs/checkEveryMs, tx.checkPeriod
	if tx.checkPeriod = period; before != 0 && period != before && tx.State.RowBytes() <= checkedBytes {
		tx.StateCheck = quorum.StateCheck{Term: entry.Term, Position: entry.Position}
		for _, part := range tx.State.Hash() {
			tx.StateCheck.Hash = bits.RotateLeft64(tx.StateCheck.Hash, 1) ^ part
		}
	}
}

// Follow appends and applies a record of the leader. The caller has checked Log.RingFree, and must call Followed after
// the last record. After an error the state may differ from the log.
func (tx *Tx) Follow(r *mmaplog.Record) error {
	if tx.j.started {
		panic("journal: a leader was given a record to follow")
	}
	h := &r.Header
	if err := tx.j.log.Follow(h, r.Assigned, r.Payload); err != nil {
		return err
	}
	if h.Type != codec.TypeMessage && h.Type != codec.TypeBlock { // State.Delivered reads the end of the log
		tx.Publish()
	}
	switch h.Type {
	case codec.TypeEntry: // ENTRY and MEMBERS repeat the clocks of an earlier record, which may be old
		tx.checkState(h)
	case codec.TypeMembers, codec.TypeSegmentEnd:
	default:
		tx.sawLeaderClocks = true
	}
	tx.applyToShadow(h, r.Assigned, r.Payload)
	return tx.State.Apply(h, r.Assigned, r.Payload)
}

// Followed publishes what Follow has appended, and sets this node's clocks to the leader's. They then lag by the time
// that the records took to arrive, so after a fail-over nothing expires or falls due early.
func (tx *Tx) Followed() {
	tx.Publish()
	if j := tx.j; tx.sawLeaderClocks {
		mono := j.clock.Mono()
		j.Lease.start(tx.State.LeaseMs, mono)
		j.Delay.zero.Store(int64(time.Duration(tx.State.WallMs)*time.Millisecond - mono))
		tx.sawLeaderClocks, j.hasLeaderClock = false, true
	}
}

// WallAheadMs returns how far the wall clock is ahead of the delay clock, rounded up. ok is false if the delay clock is
// only a guess, because the node has neither led nor followed since it opened its log.
func (tx *Tx) WallAheadMs() (ms int64, ok bool) {
	j := tx.j
	now := j.Delay.At(j.clock.Mono())
	return (time.Duration(j.clock.Wall().UnixNano()) - now).Milliseconds() + 1, j.hasLeaderClock || j.started
}

// knownClocks returns how the machine's clocks stand to the delay clock. In a cluster the newest WALL_CLOCK record may
// describe another machine, whose wall clock may be wrong by hours.
func (j *Journal) knownClocks(r reading) *codec.WallClock {
	logged := j.tx.State.Clocks
	if j.o.Quorum == nil {
		return logged
	}
	// The offset must come from the same reading, because the wall clock may be set at any moment.
	aheadMs, ok := (time.Duration(r.wall.UnixNano())-j.Delay.At(r.mono)).Milliseconds()+1, j.hasLeaderClock
	if !ok && (logged == nil || logged.Boot != r.boot || r.boot == [16]byte{}) {
		aheadMs, ok = j.o.Quorum.WallAheadMs()
	}
	if !ok {
		return logged
	}
	return &codec.WallClock{AheadMs: aheadMs}
}
