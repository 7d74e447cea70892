package journal

import (
	"context"
	"errors"
	"fmt"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/mmaplog"
)

// Backup is what a copy of a running broker's data has: the log from its oldest segment up to Position, and the
// snapshots. That is what a crash would leave that took everything behind Position, so an ordinary start recovers it.
// Log that was not read yet is not removed until Close. One goroutine at a time may use it.
type Backup struct {
	First        uint64 // where the oldest segment file begins
	Position     uint64 // the log is durable below it
	LastPosition uint64 // of the last record below Position, and its checksum: they say which log it is
	LastCRC      uint32
	Epoch        uint32 // of that record
	SegmentBytes uint64
	Snapshots    []BackupSnapshot // newest first

	log        *mmaplog.Log
	hold       *mmaplog.Hold
	replicated bool
}

// BackupSnapshot is a snapshot of a backup.
type BackupSnapshot struct {
	Position uint64
	Bytes    int64
	file     mmaplog.File
}

// Backup fixes what a backup has: everything that was appended until now. It waits until that is durable.
func (j *Journal) Backup(ctx context.Context) (*Backup, error) {
	b := &Backup{SegmentBytes: j.segmentBytes, log: j.log, replicated: j.o.Quorum != nil}
	b.hold, b.First = j.log.Hold()
	err := j.openSnapshots(b)
	if err == nil {
		b.Position, b.LastPosition, b.LastCRC, b.Epoch = j.end()
		err = j.Await(ctx, b.Position)
	}
	if err != nil {
		b.Close()
		return nil, fmt.Errorf("broker: backup: %w", err)
	}
	return b, nil
}

// openSnapshots opens those that a start could begin with. Open files stay readable when newer snapshots replace them.
func (j *Journal) openSnapshots(b *Backup) error {
	s := &j.snaps
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, k := range s.kept {
		f, err := s.store.OpenFile(k.position)
		if err != nil {
			return err
		}
		size, err := f.Size()
		if err != nil {
			f.Close()
			return err
		}
		b.Snapshots = append(b.Snapshots, BackupSnapshot{k.position, size, f})
	}
	return nil
}

// end is where the log ends now, and its last record.
func (j *Journal) end() (position, last uint64, crc, epoch uint32) {
	tx := j.Begin()
	defer tx.finish()
	if atBegin := j.log.Appended()%j.segmentBytes <= mmaplog.FirstPosition; atBegin && !j.log.DiskFull() {
		// The record lets the log continue in the last segment of the backup. A backup without it is still valid.
		_, _ = tx.Write(Need{Bytes: codec.HeaderBytes}, (*Tx).AppendClock)
	}
	last, crc = j.log.Last()
	return j.log.Appended(), last, crc, tx.State.Epoch
}

// Continues tells whether the log has a record with this checksum at a position, as Backup.LastPosition and LastCRC
// of an older backup say. Then all that lies before it is the same, too. The nodes of a cluster differ in the checksums
// of some records, so there the record must also be of this leader's epoch: only then has this node served that backup.
func (b *Backup) Continues(position uint64, crc uint32) bool {
	if position == 0 || position > b.LastPosition {
		return false
	}
	h, err := b.log.ReadHeader(position)
	return err == nil && h.CRC == crc && (!b.replicated || h.Epoch == b.Epoch)
}

// ReadLog fills dst with the bytes of the segment files from position on. The range must lie in one segment and below
// Position. Segments are read in their order: what lies before this one may be removed from then on.
func (b *Backup) ReadLog(dst []byte, position uint64) error {
	if end := position + uint64(len(dst)); end < position || end > b.Position {
		return fmt.Errorf("positions %d to %d lie behind the backup, which ends at %d", position, end, b.Position)
	}
	b.hold.Move(position - position%b.SegmentBytes)
	return b.log.ReadFile(dst, position)
}

// ReadSnapshot fills dst with the bytes of the snapshot at position from offset on.
func (b *Backup) ReadSnapshot(dst []byte, position uint64, offset int64) error {
	for i := range b.Snapshots {
		if s := &b.Snapshots[i]; s.Position == position {
			if offset < 0 || int64(len(dst)) > s.Bytes-offset {
				return fmt.Errorf("the snapshot at position %d has %d bytes", position, s.Bytes)
			}
			if n, err := s.file.ReadAt(dst, offset); n < len(dst) {
				return fmt.Errorf("the snapshot at position %d: %w", position, err)
			}
			return nil
		}
	}
	return fmt.Errorf("the backup has no snapshot at position %d", position)
}

// Close lets go what the backup holds. Nothing may be read afterwards.
func (b *Backup) Close() error {
	b.hold.Release()
	var err error
	for i := range b.Snapshots {
		err = errors.Join(err, b.Snapshots[i].file.Close())
	}
	b.Snapshots = nil
	return err
}
