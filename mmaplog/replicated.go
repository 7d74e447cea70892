package mmaplog

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/leasemq/leasemq/codec"
)

// The logs of a cluster's nodes have the same records at the same positions. They differ in Header.Synced, and thus in
// checksums, because each node promises only what is on its own disk.

// SpareBytes is how much a replicated log accepts beyond RingFree, for its ENTRY and MEMBERS records.
const SpareBytes = 8 << 10

// Resume makes a replicated log ready for appends. It appends nothing, except that it ends the last segment of a log
// that was a single broker's.
func (l *Log) Resume() error {
	if l.started || !l.o.Replicated {
		return errors.New("mmaplog: Resume needs a replicated log that was not started")
	}
	if err := l.startWriting(); err != nil {
		return err
	}
	if l.o.SourceVersion == 0 { // a standby must end its segments where its source does
		if err := l.leaveOldSegment(); err != nil {
			return err
		}
	}
	l.ready.Store(true)
	l.Kick()
	return nil
}

// Follow appends a record that the leader has appended to its own log, and may update h.Synced and h.CRC. It returns
// an error, and appends nothing, if the record does not continue this log. The rules of AppendMore apply.
func (l *Log) Follow(h *codec.Header, assigned, payload []byte) error {
	s := &l.appender
	if h.Position != s.head || h.Epoch < s.epoch || h.LeaseMs < s.leaseMs {
		return fmt.Errorf("mmaplog: a record of epoch %d at position %d and %d ms does not continue the log, "+
			"which ends in epoch %d at position %d and %d ms", h.Epoch, h.Position, h.LeaseMs, s.epoch, s.head, s.leaseMs)
	}
	if h.Type != codec.TypeSegmentEnd && !l.geo.fits(s.head, int(h.Length)) {
		return fmt.Errorf("mmaplog: a record of %d bytes at position %d does not fit its segment", h.Length, h.Position)
	}
	s.epoch = h.Epoch
	if h.Type == codec.TypeSegmentEnd {
		l.endSegment(h)
	} else {
		l.putRecord(h, assigned, payload, nil, codec.Checksum(0, payload))
	}
	return nil
}

// AppendRecords appends the records between two record boundaries to dst, each with its padding, and leaves out the
// unused ends of segments. It may wait for the disk, and does not check checksums. The error wraps ErrRemoved if the
// records are no longer in the log.
func (l *Log) AppendRecords(dst []byte, from, to uint64) ([]byte, error) {
	for from < to {
		at, end := len(dst), min(to, l.SegmentEnd(from))
		dst = slices.Grow(dst, int(end-from))[:at+int(end-from)]
		if err := l.ReadAt(dst[at:], from); err != nil {
			return dst[:at], err
		}
		if end == to {
			break
		}
		for ended := false; !ended; {
			if len(dst)-at < codec.HeaderBytes {
				return dst[:0], &RecordError{File: l.dir, Position: from, What: "the segment has no closing record"}
			}
			h := codec.ParseHeader(dst[at:])
			at += codec.Padded(max(int(h.Length), codec.HeaderBytes))
			ended = h.Type == codec.TypeSegmentEnd && h.Length == codec.HeaderBytes
		}
		dst, from = dst[:at], end+segmentHeaderBytes
	}
	return dst, nil
}

// SegmentPath returns the file of the segment that begins at base, in the data directory dir.
func SegmentPath(dir string, base uint64) string {
	return filepath.Join(dir, logDirName, segmentName(base))
}
