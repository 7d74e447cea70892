package backups

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// A backup repairs the records before it serves them. A restored broker cannot start if damage remains in the part of
// the log that it replays, so the backup checks that part first, and takes a snapshot past any damage. It serves other
// damage as it is, and the client reports it.

const (
	// firstCheckTime bounds the check at the beginning of a backup, for which the reads of other backups wait.
	firstCheckTime = 5 * time.Second
	// checkAheadBytes is how far the check runs ahead of a read.
	checkAheadBytes = 8 << 20
)

// openChecked begins a backup whose snapshots are intact, and lie past all known damage.
func (bk *Backups) openChecked(ctx context.Context, older *protocol.BeginBackupRequest) (*runningBackup, error) {
	if err := bk.Scrubber.CheckSnapshots(ctx, bk.Options.FS); err != nil {
		return nil, fmt.Errorf("check the snapshots: %w", err)
	}
	b, err := bk.open(ctx)
	if err != nil {
		return nil, err
	}
	from := max(b.replayFrom, b.First+mmaplog.FirstPosition)
	if b.Continues(older.LastPosition, older.LastCRC) { // the client has the earlier segments
		from = max(from, firstOfSegment(b, older.LastPosition))
	}
	brief, cancel := context.WithTimeout(ctx, firstCheckTime)
	defer cancel()
	if _, _, err = bk.Scrubber.Repair(brief, from, b.Position, b.Position); err != nil && brief.Err() == nil {
		return nil, errors.Join(err, b.Close())
	}
	if damage := bk.Log.LastDamage(); damage == 0 || damage < b.replayFrom {
		return b, nil
	}
	if err := errors.Join(b.Close(), bk.snapshotPastDamage(ctx)); err != nil {
		return nil, err
	}
	return bk.open(ctx)
}

func (bk *Backups) open(ctx context.Context) (*runningBackup, error) {
	replayFrom := bk.Journal.ReplayFrom() // the backup has that snapshot or a newer one
	b, err := bk.Journal.Backup(ctx)
	return &runningBackup{Backup: b, replayFrom: replayFrom}, err
}

func firstOfSegment(b *runningBackup, position uint64) uint64 {
	return position - position%b.SegmentBytes + mmaplog.FirstPosition
}

// snapshotPastDamage takes a snapshot that follows a new record, because the last one may be damaged.
func (bk *Backups) snapshotPastDamage(ctx context.Context) error {
	_, err := bk.Write(journal.Need{Bytes: codec.HeaderBytes}, func(tx *journal.Tx) error { tx.AppendClock(); return nil })
	if err == nil {
		_, err = bk.Snapshot(ctx)
	}
	if err != nil {
		return fmt.Errorf("the log is damaged, and the snapshot that would let a restored broker start has failed: %w", err)
	}
	return nil
}

// readLog repairs the records that a piece of the log touches, and then reads the piece.
func (bk *Backups) readLog(b *runningBackup, dst []byte, position uint64) error {
	first := firstOfSegment(b, position)
	if position < b.First || position >= b.Position {
		return b.ReadLog(dst, position) // it refuses the range
	}
	if b.checkedSegment != first {
		b.checkedSegment, b.checkedTo = first, first
	}
	if end := position + uint64(len(dst)); b.checkedTo < end {
		to := min(end+checkAheadBytes, bk.Log.SegmentEnd(position), b.Position)
		next, lasting, err := bk.Scrubber.Repair(bk.Ctx, b.checkedTo, to, b.Position)
		if err != nil {
			return err
		}
		if lasting > 0 && lasting >= b.replayFrom {
			return fmt.Errorf("the log is damaged at position %d, and this backup could not be restored: "+
				"run the backup again, which then begins with a newer snapshot", lasting)
		}
		b.checkedTo = next
	}
	return b.ReadLog(dst, position)
}
