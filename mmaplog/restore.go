package mmaplog

import (
	"errors"
	"fmt"
	"log/slog"
	"os"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/system/directio"
	"github.com/leasemq/leasemq/internal/system/readfault"
)

var (
	// ErrNoGoodCopy means that no node has a good record at a position. For a single broker that is true of all damage.
	ErrNoGoodCopy = errors.New("mmaplog: no node has a good copy of the record")
	// ErrRestorePending means that a node that cannot be asked now, or a disk that reads nothing now, may have a good
	// copy of a record. The record must not be treated as lost.
	ErrRestorePending = errors.New("mmaplog: the record cannot be read here, and a node or disk that may have a good copy does not answer")
)

// Restore makes a record readable with another node's copy. It overwrites a damaged record, and repairs an unreadable
// page. If the write fails, or if the read has failed for another reason, the log serves the copy from memory until
// its segment is deleted, or 4,096 newer copies or 64 MiB of them have displaced it.
//
// Restore waits for the network and the disk. It returns nil if the record can now be read, ErrNoGoodCopy, or an error
// that matches ErrRestorePending.
func (l *Log) Restore(position uint64) error {
	_, own := l.ReadHeader(position)
	if own == nil {
		return nil // the checksums of two nodes differ, and a snapshot may name this one
	} else if errors.Is(own, ErrRemoved) || errors.Is(own, ErrClosed) {
		return fmt.Errorf("%w: %w", ErrRestorePending, own)
	}
	damaged := readfault.IsDamage(own)
	if damaged && position < l.Written() {
		storeMax(&l.lastDamage, position)
	}
	_, raw, err := l.fetch(position)
	if errors.Is(err, ErrNoGoodCopy) && !damaged {
		return fmt.Errorf("%w: %w", ErrRestorePending, own)
	} else if err != nil {
		return err
	}
	if err = own; damaged {
		err = l.overwrite(position, raw)
	} else {
		storeMax(&l.lastDamage, position) // backups and other nodes now get this copy, which has another checksum
	}
	l.stats.restored.Add(1)
	if err == nil {
		l.o.Logger.Warn("a damaged record was restored from another node: check this node's disk",
			slog.Uint64("position", position), slog.Int("bytes", len(raw)))
	} else if l.copies.add(position, raw) {
		l.o.Logger.Error("a record from another node is served from memory, because this node's disk fails: check that disk",
			slog.Uint64("position", position), slog.Any("error", err))
	}
	return nil
}

// fetch returns another node's verified copy of a record, with its padding. It returns the errors of Restore.
func (l *Log) fetch(position uint64) (h codec.Header, raw []byte, err error) {
	if l.o.Fetch == nil {
		return h, nil, ErrNoGoodCopy
	}
	if raw, err = l.o.Fetch(position); err != nil {
		return h, nil, err
	}
	h, _, _, err = codec.ReadRecord(raw)
	if err != nil || h.Position != position || int(h.Length) != len(raw) || !l.SameSegment(position, position+uint64(len(raw))-1) {
		return h, nil, fmt.Errorf("%w: the copy of the record at position %d is not valid", ErrRestorePending, position)
	}
	return h, append(raw, make([]byte, codec.Padded(len(raw))-len(raw))...), nil
}

// LastDamage returns the highest position at which a record has been found damaged, or was replaced by another node's
// copy, since the log was opened. It returns 0 if there is none. A copy has another checksum than the original.
func (l *Log) LastDamage() uint64 { return l.lastDamage.Load() }

// diskReads reports whether the header of the newest segment can be read from the disk itself.
func (l *Log) diskReads() bool {
	list := l.segments.Load().list
	return len(list) > 0 && readsHeader(l.o.FS, list[len(list)-1].path)
}

func readsHeader(disk FS, path string) bool {
	f, err := directio.Open(disk.OpenFile, path, os.O_RDONLY, 0)
	if err != nil {
		return false
	}
	defer f.Close()
	_, err = f.ReadAt(directio.Buffer(directio.Align), 0)
	return err == nil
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
