package node

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/quorum"
	"github.com/leasemq/leasemq/internal/system/background"
	"github.com/leasemq/leasemq/mmaplog"
)

const (
	// followSliceBytes is how many bytes of received records one hold of the lock applies. A member of a block counts
	// as the smallest record of a message in addition.
	followSliceBytes = 256 << 10
	// roomPause is how often a follower checks whether its full buffer or indexes have room again.
	roomPause = time.Millisecond
	// followerPause is the time between two passes of a follower's background work.
	followerPause = time.Second
	// tightDiskPause replaces it on a disk that is mostly full, where the leader's deletions must be followed quickly.
	tightDiskPause = followerPause / 10
	// timerSlice is how many lease timers a follower runs in one hold of the lock.
	timerSlice = 4096
)

// follower is the node of a cluster as the Raft loop sees it: it implements quorum.Store. Until the node leads, it also
// does the part of a leader's background work that appends nothing.
type follower struct {
	*Node
	loop background.Loop

	// Guarded by the journal lock.
	record      mmaplog.Record
	beginsMoved bool // records may have moved the beginnings of queues
	expiries    []codec.ReleaseEntry
}

// startFollowing makes the log accept the leader's records and starts the background work.
func (f *follower) startFollowing() error {
	if err := f.Log.Resume(); err != nil {
		return err
	}
	if !f.Options.Manual {
		f.Delays.StartFollowing()
		f.loop.Start(nil, f.pass)
	}
	f.Options.Quorum.Attach(f)
	return nil
}

// stopFollowing ends the background work and waits for it. It must be called without the lock.
func (f *follower) stopFollowing() {
	f.loop.Stop()
	f.loop.Wait()
	f.Delays.Stop()
}

// finishFollowing brings the indexes to where a leader expects them. The whole log is stable.
func (f *follower) finishFollowing(tx *journal.Tx) {
	f.moveBegins()
	for f.Dispatch() {
	}
	f.Delays.Followed(tx)
}

// Opened implements quorum.Store.
func (f *follower) Opened() (lastEntry, committed uint64) {
	return f.Journal.LastEntry(), f.Journal.CommittedAtOpen()
}

// ReceiptKey implements quorum.Store.
func (f *follower) ReceiptKey() []byte { return f.secret }

// NewestSnapshot implements quorum.Store.
func (f *follower) NewestSnapshot() (position uint64, bytes int64) { return f.Journal.Newest() }

// StateCheck implements quorum.Store.
func (f *follower) StateCheck() quorum.StateCheck {
	f.Lock()
	defer f.Unlock()
	return f.Tx.StateCheck
}

// CloseEntry implements quorum.Store.
func (f *follower) CloseEntry(term uint64, e *codec.Entry, members []byte) (position uint64, err error) {
	f.Hold(func(tx *journal.Tx) {
		if !f.HasFailed.Load() {
			position = tx.CloseEntry(term, e, members)
		}
	})
	return position, f.Err()
}

// WallAheadMs implements quorum.Store.
func (f *follower) WallAheadMs() (ms int64, ok bool) {
	f.Lock()
	defer f.Unlock()
	return f.Tx.WallAheadMs()
}

// Advanced implements quorum.Store.
func (f *follower) Advanced() { f.front.Committed() }

// FollowersChanged implements quorum.Store.
func (f *follower) FollowersChanged() { f.front.RoomFreed() }

// DiskIsShort implements quorum.Store. An allocation can fail although the file system reports free space, for example
// under a quota, and the leader must then stop its sends before they fill this node's last segment.
func (f *follower) DiskIsShort() bool { return f.Node.DiskIsShort() || f.Log.DiskFull() }

// HasRoomForResults implements quorum.Store.
func (f *follower) HasRoomForResults() bool {
	return f.lockedDisk().Spare(journal.ForResults) >= 0 && !f.Log.DiskFull()
}

// SpareBytes implements quorum.Store.
func (f *follower) SpareBytes() int64 { return f.Node.SpareBytes() }

// GrowthBytes implements quorum.Store.
func (f *follower) GrowthBytes() int64 { return f.lockedDisk().Growth() }

// LogIsTooLong implements quorum.Store. Like retention, it counts whole segment files.
func (f *follower) LogIsTooLong() bool {
	p := f.Policy.Load()
	if p.Bytes <= 0 && p.HardBytes <= 0 {
		return false
	}
	bytes := f.logBytes()
	return p.Bytes > 0 && bytes > p.Bytes || p.HardBytes > 0 && bytes > p.HardBytes
}

// Format implements quorum.Store.
func (f *follower) Format() uint32 { return f.Journal.Format() }

// RaiseFormat implements quorum.Store.
func (f *follower) RaiseFormat() (err error) {
	f.Hold(func(tx *journal.Tx) {
		if err = tx.RaiseFormat(codec.NewestFormat); err == nil {
			err = f.beginShard(tx)
		}
	})
	return err
}

// AwaitRoom implements quorum.Store.
func (f *follower) AwaitRoom(ctx context.Context, bytes int) error {
	began := f.Clock.Mono()
	// A snapshot blocks the files of the delay index until the log is stable, which may need the entry that waits here.
	needsCommit := func() bool { return f.Clock.Mono()-began > followerPause && f.Journal.Stable() < f.Log.Appended() }
	var noSpace bool
	err := f.poll(ctx, func() bool {
		free := f.Log.RingFree()
		noSpace = free < bytes && f.Log.DiskFull() && f.Log.DiskFree() < int64(bytes)
		return noSpace || free >= min(bytes, f.Log.RingBytes()/2) && f.Index.DirtyFree() > 0 && (f.Delays.Room() || needsCommit())
	})
	if noSpace {
		return errors.New("the disk is full")
	}
	return err
}

func (f *follower) poll(ctx context.Context, done func() bool) error {
	for !done() {
		f.Hold(func(*journal.Tx) {}) // the queue index frees its written blocks under the lock
		f.Log.Kick()                 // the Raft loop cannot request a write while it waits here
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-f.failed:
			return f.Err()
		case <-time.After(roomPause):
		}
	}
	return nil
}

// Follow implements quorum.Store.
func (f *follower) Follow(ctx context.Context, records []byte) (err error) {
	for len(records) > 0 && err == nil {
		need := codec.Padded(int(codec.ParseHeader(records).Length))
		if need > f.Log.RingBytes() {
			return fmt.Errorf("a record of %d bytes does not fit the log's buffer: give all nodes the same buffer size", need)
		}
		if err = f.poll(ctx, func() bool { return f.Log.RingFree() >= need }); err == nil {
			records, err = f.followSome(records)
			err = errors.Join(err, f.Err())
		}
	}
	return err
}

// followSome applies as many records as fit the buffer and one hold of the lock, and returns the rest.
func (f *follower) followSome(records []byte) (rest []byte, err error) {
	f.Lock()
	defer f.Unlock()
	r, room := &f.record, f.Log.RingFree()
	f.BeginBatch()
	membersBefore := f.members.Load()
	memberBytes := func() int { return int(f.members.Load()-membersBefore) * journal.LeastMessageBytes }
	for done := 0; len(records) > 0 && done+memberBytes() < followSliceBytes && err == nil; {
		r.Header = codec.ParseHeader(records)
		n, payloadAt := codec.Padded(int(r.Header.Length)), codec.HeaderBytes+r.Header.Type.AssignedBytes()
		if done += n; done > room {
			break
		}
		r.Assigned, r.Payload = records[codec.HeaderBytes:payloadAt], records[payloadAt:r.Header.Length]
		records, err = records[n:], f.apply(r)
	}
	r.Assigned, r.Payload = nil, nil
	f.Tx.Followed()
	f.Dispatch()
	return records, err
}

// apply appends one record and updates the state and the indexes. Node.delivered indexes the messages of a FIRE.
func (f *follower) apply(r *mmaplog.Record) error {
	if r.Header.Type == codec.TypeTopic {
		return f.applyTopic(r)
	}
	if err := f.Tx.Follow(r); err != nil {
		return err
	}
	switch h := &r.Header; h.Type {
	case codec.TypeMessage, codec.TypeBlock:
		return state.EachMessage(h, r.Assigned, r.Payload, func(p codec.MessagePlace, entry consumequeue.Entry) error {
			slot, ok := f.State.Topics.QueueSlot(p.Topic, p.Queue)
			if !ok {
				return fmt.Errorf("the message at position %d is for topic %d, which does not exist", h.Position, p.Topic)
			}
			f.indexMessage(slot, &p, entry)
			return nil
		})
	case codec.TypeDelayed:
		f.Delays.Follow(f.Tx, r)
	case codec.TypeRetain, codec.TypeTopicRules:
		f.beginsMoved = true
	}
	return nil
}

func (f *follower) applyTopic(r *mmaplog.Record) error {
	var rec codec.Topic
	if err := rec.Decode(r.Payload); err != nil {
		return err
	}
	var queues []uint32
	if slot, ok := f.State.Topics.WithID(rec.ID); ok {
		queues = slices.Clone(f.State.Topics.QueuesOf(slot))
	}
	if err := f.Tx.Follow(r); err != nil {
		return err
	}
	if slot, ok := f.State.Topics.WithID(rec.ID); ok {
		f.AddQueues(slot)
		f.beginsMoved = f.beginsMoved || rec.Op == codec.OpPurge
	} else {
		f.DropQueues(rec.ID, queues)
	}
	return nil
}

// moveBegins schedules the removal of the index entries that lie before the beginnings of their queues.
func (f *follower) moveBegins() {
	if !f.beginsMoved {
		return
	}
	f.beginsMoved = false
	for slot := range uint32(len(f.queues)) {
		if q := &f.queues[slot]; q.index != nil && f.State.Topics.Queue(slot).Begin > q.begin {
			f.RemoveEntries(slot, f.State.Topics.Queue(slot).Begin)
		}
	}
}

// pass does a follower's background work. It runs without the lock.
func (f *follower) pass(run background.Run) time.Duration {
	var logStart, end uint64
	var more bool
	f.Hold(func(*journal.Tx) {
		// The leader decides what expires. The timers run here only to free the memory of deleted subscriptions.
		f.expiries, more = f.State.Leases.Advance(f.Lease.Now(), timerSlice, f.expiries[:0])
		f.Index.Tick(f.Lease.Now())
		f.moveBegins()
		more = f.Dispatch() || more
		logStart, end = f.State.Topics.LogStart(), f.Log.Appended()
	})
	if more {
		return roomPause
	}
	f.CheckDisk()
	f.Mender.MendDue()
	err := f.snapshotAndRemove(run.Context(), logStart, end)
	if err != nil && run.Current() && f.Ctx.Err() == nil && !errors.Is(err, quorum.ErrClosing) {
		f.Logger.Error("a follower cannot take a snapshot or delete old segments, and will try again", "error", err)
		return 10 * followerPause
	}
	if f.SpareBytes() < f.logBytes()/2 {
		return tightDiskPause
	}
	return followerPause
}

// snapshotAndRemove takes a snapshot if one is due, and deletes the segments below logStart. The records up to end say
// that the leader no longer needs them.
func (f *follower) snapshotAndRemove(ctx context.Context, logStart, end uint64) error {
	oldestEnd := f.Log.SegmentEnd(f.Log.First())
	removable := oldestEnd <= logStart
	if newest, _ := f.Journal.Newest(); f.SnapshotDue() || removable && !f.Journal.Covered(oldestEnd) && end > newest {
		if _, err := f.Snapshot(ctx); err != nil {
			return err
		}
	}
	if !removable || !f.Journal.Covered(oldestEnd) {
		return nil
	}
	if err := f.Journal.Await(ctx, end); err != nil {
		return err
	}
	pinned, ok := f.Journal.Pinned()
	if !ok {
		f.CheckSnapshots() // replaces a snapshot that is missing or unreadable
		return nil
	}
	_, _, err := f.Log.RemoveBefore(min(logStart, pinned))
	return err
}
