package node

import (
	"context"
	"errors"

	"github.com/leasemq/leasemq/internal/storage/budget"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/mmaplog"
)

const defaultSnapshotBytes = 256 << 20

// The next snapshot waits until the log has grown by snapshotShare times the size of the last one, so that a large
// state does not monopolize the disk. To bound the replay, it waits at most maxSnapshotWaits times
// Options.SnapshotBytes.
const snapshotShare = 8

const maxSnapshotWaits = 4

// SnapshotDue reports whether enough log was written since the newest snapshot. It needs no lock.
func (nd *Node) SnapshotDue() bool { return nd.Log.Appended() >= nd.nextSnapshot() }

// SnapshotIsCheap reports whether the newest snapshot is small compared with the log that was written since. It needs no
// lock.
func (nd *Node) SnapshotIsCheap() bool {
	position, bytes := nd.Journal.Newest()
	return nd.Log.Appended() > position+uint64(snapshotShare*bytes)
}

// nextSnapshot returns the log position at which the next snapshot is due. The index entries of blocks count as log,
// because the time of a replay depends on the number of messages, and a member can take as little as eight bytes.
func (nd *Node) nextSnapshot() uint64 {
	position, bytes := nd.Journal.Newest()
	indexBytes := (nd.members.Load() - nd.snapshotMembers.Load()) * budget.IndexEntryBytes
	return position + uint64(max(snapshotWait(nd.snapshotBytes.Load(), bytes)-indexBytes, 0))
}

// snapshotWait returns how many log bytes must follow a snapshot of the given size before the next one.
func snapshotWait(every, bytes int64) int64 {
	if large := snapshotShare * bytes; large > every { // the condition also keeps the product below from overflowing
		return min(large, maxSnapshotWaits*every)
	}
	return every
}

// SnapshotReport describes a finished snapshot.
type SnapshotReport = journal.SnapshotReport

// Snapshot takes and publishes a snapshot. It takes the lock, and concurrent calls wait for each other. After an error
// the earlier snapshots are intact.
func (nd *Node) Snapshot(ctx context.Context) (SnapshotReport, error) {
	members := nd.members.Load()
	r, err := nd.Journal.Snapshot(ctx)
	if err != nil {
		nd.Stats.SnapshotsFailed.Add(1)
		if mmaplog.IsShortage(err) {
			err = errors.Join(err, nd.Delays.Index.Yield())
		}
		return r, err
	}
	nd.snapshotMembers.Store(members)
	nd.Stats.Snapshots.Add(1)
	nd.Stats.SnapshotUs.Store(r.Took.Microseconds())
	nd.Stats.FrozenUsMax.Store(max(nd.Stats.FrozenUsMax.Load(), r.Frozen.Microseconds()))
	return r, nil
}
