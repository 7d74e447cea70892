package journal

import (
	"context"
	"errors"
	"fmt"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/mmaplog"
)

// Backup gives access to the files that a backup of a running broker copies: the log from its oldest segment up to
// Position, and the snapshots. The copy looks like a data directory after a crash that lost everything from Position
// on, so a normal start recovers it. Until Close, retention keeps the segments that have not been read yet. A Backup is
// not safe for concurrent use.
type Backup struct {
	First        uint64 // the base position of the oldest segment file
	Position     uint64 // the end of the backup; the log is durable below it
	LastPosition uint64 // the position of the last record; with its checksum LastCRC, it identifies the log
	LastCRC      uint32
	Epoch        uint32 // the epoch of the last record
	SegmentBytes uint64
	Snapshots    []BackupSnapshot // newest first

	log        *mmaplog.Log
	hold       *mmaplog.Hold
	replicated bool
}

// BackupSnapshot describes a snapshot file that belongs to a backup.
type BackupSnapshot struct {
	Position uint64
	Bytes    int64
	file     mmaplog.File
}

// Backup begins a backup of everything that has been appended so far, and waits until those records are durable.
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

// openSnapshots opens the kept snapshots. An open file stays readable even if a newer snapshot replaces it.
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

// end returns the current end of the log, and the position, checksum and epoch of the last record.
func (j *Journal) end() (position, last uint64, crc, epoch uint32) {
	tx := j.Begin()
	defer tx.finish()
	if _, full := j.DiskRoom(); !full && j.log.Appended()%j.segmentBytes <= mmaplog.FirstPosition {
		// The record lets the log continue in the last segment of the backup. A backup without it is still valid.
		_, _ = tx.Write(Need{Bytes: codec.HeaderBytes}, (*Tx).AppendClock)
	}
	last, crc = j.log.Last()
	return j.log.Appended(), last, crc, tx.State.Epoch
}

// Continues reports whether this log extends an older backup, given that backup's LastPosition and LastCRC. If the log
// has a record with that checksum at that position, all earlier records match too. The nodes of a cluster have
// different checksums for some records, so in a cluster the record must also belong to this leader's epoch, which
// proves that this node served the older backup.
func (b *Backup) Continues(position uint64, crc uint32) bool {
	if position == 0 || position > b.LastPosition {
		return false
	}
	h, err := b.log.ReadHeader(position)
	return err == nil && h.CRC == crc && (!b.replicated || h.Epoch == b.Epoch)
}

// ReadLog fills dst with the bytes of the segment files, starting at position. The range must lie within one segment
// and below Position. Segments must be read in order, because reading one allows retention to delete the earlier ones.
// Blocks that the disk has lost read as zeros, as in mmaplog.Log.Salvage.
func (b *Backup) ReadLog(dst []byte, position uint64) error {
	if end := position + uint64(len(dst)); end < position || end > b.Position {
		return fmt.Errorf("positions %d to %d are beyond the backup, which ends at %d", position, end, b.Position)
	}
	b.hold.Move(position - position%b.SegmentBytes)
	return b.log.Salvage(dst, position)
}

// ReadSnapshot fills dst from the file of the snapshot at position, starting at offset.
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

// Close releases the segments and closes the snapshot files. The backup must not be read afterwards.
func (b *Backup) Close() error {
	b.hold.Release()
	var err error
	for i := range b.Snapshots {
		err = errors.Join(err, b.Snapshots[i].file.Close())
	}
	b.Snapshots = nil
	return err
}
