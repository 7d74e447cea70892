package mmaplog

import (
	"errors"
	"fmt"
	"log/slog"
	"os"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/readfault"
	"github.com/leasemq/leasemq/internal/system/directio"
)

var (
	// ErrNoGoodCopy means that no node has a good record at a position. For a single broker that is true of all damage.
	ErrNoGoodCopy = errors.New("mmaplog: no node has a good copy of the record")
	// ErrRestorePending means that a node that cannot be asked now, or a disk that reads nothing now, may have a good
	// copy of a record. The record must not be treated as lost.
	ErrRestorePending = errors.New("mmaplog: the record cannot be read here, and a node or disk that may have a good copy does not answer")
)

// Restore overwrites a damaged record with another node's copy. It waits for the network and the disk. It returns nil
// if the record is now valid, ErrNoGoodCopy, or an error that matches ErrRestorePending.
func (l *Log) Restore(position uint64) error {
	if l.o.Fetch == nil {
		return l.confirmLoss(position)
	}
	raw, err := l.o.Fetch(position)
	if errors.Is(err, ErrNoGoodCopy) {
		return l.confirmLoss(position)
	} else if err != nil {
		return err
	}
	h, _, _, err := codec.ReadRecord(raw)
	if err != nil || h.Position != position || int(h.Length) != len(raw) || !l.SameSegment(position, position+uint64(len(raw))-1) {
		return fmt.Errorf("%w: the copy of the record at position %d is not valid", ErrRestorePending, position)
	}
	if own, err := l.ReadHeader(position); err == nil && own.Length == h.Length {
		return nil // the checksums of two nodes differ, and a snapshot may name this one
	}
	if err := l.overwrite(position, raw); err != nil {
		return fmt.Errorf("%w: %w", ErrRestorePending, err)
	}
	l.stats.restored.Add(1)
	l.o.Logger.Warn("a damaged record was restored from another node: check this node's disk",
		slog.Uint64("position", position), slog.Int("bytes", len(raw)))
	return nil
}

// confirmLoss is the result of Restore if no other node has the record.
func (l *Log) confirmLoss(position uint64) error {
	switch _, err := l.ReadHeader(position); {
	case err == nil:
		return nil
	case readfault.IsDamage(err):
		return ErrNoGoodCopy
	default:
		return fmt.Errorf("%w: %w", ErrRestorePending, err)
	}
}

// diskReads reports whether the header of the newest segment can be read from the disk itself.
func (l *Log) diskReads() bool {
	list := l.segments.Load().list
	if len(list) == 0 {
		return false
	}
	f, err := directio.Open(l.o.FS.OpenFile, list[len(list)-1].path, os.O_RDONLY, 0)
	if err != nil {
		return false
	}
	defer f.Close()
	_, err = f.ReadAt(directio.Buffer(directio.Align), 0)
	return err == nil
}

func (l *Log) overwrite(position uint64, raw []byte) error {
	l.removeMu.Lock() // keeps the directory locked and the segment from being deleted
	defer l.removeMu.Unlock()
	s, err := l.segmentAt(position)
	if err != nil {
		return err
	}
	f, err := l.o.FS.OpenFile(s.path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	if _, err = f.WriteAt(raw, l.geo.offset(position)); err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err == nil && l.geo.offset(position) > 0 {
		_, err = l.ReadHeader(position)
	}
	return err
}

// ReadWhole is ReadAt for one whole record. In a cluster it restores the record if it is damaged. If a failed read
// does not prove that the record is lost, the error matches ErrRestorePending, ErrRemoved or ErrClosed. The caller must
// still verify what it gets.
func (l *Log) ReadWhole(dst []byte, position uint64) error {
	err := l.ReadAt(dst, position)
	switch {
	case errors.Is(err, ErrRemoved), errors.Is(err, ErrClosed):
		return err
	case l.o.Fetch == nil && (err == nil || readfault.IsDamage(err)):
		return err
	case l.o.Fetch == nil:
		return fmt.Errorf("%w: %w", ErrRestorePending, err)
	}
	if h, _, _, bad := codec.ReadRecord(dst); err == nil && bad == nil && h.Position == position {
		return nil
	}
	switch failed := l.Restore(position); {
	case failed == nil:
		if err = l.ReadAt(dst, position); err != nil && !errors.Is(err, ErrRemoved) && !errors.Is(err, ErrClosed) {
			return fmt.Errorf("%w: %w", ErrRestorePending, err) // there is a good copy, so the record is not lost
		}
		return err
	case errors.Is(failed, ErrNoGoodCopy):
		return err
	default:
		return failed
	}
}

// Restored returns how many damaged records were restored since the log was opened.
func (l *Log) Restored() uint64 { return l.stats.restored.Load() }
