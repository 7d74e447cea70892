package mmaplog

import (
	"fmt"

	"github.com/leasemq/leasemq/internal/system/readfault"
)

// DamageError means that data that had been flushed is damaged or missing. Open fails with it, because continuing would
// silently lose acknowledged records. A torn tail, which an interrupted write leaves, is not damage.
type DamageError struct {
	File     string // the segment file
	Offset   int64  // the offset of the damage in File
	Position uint64 // the log position of the damage; the log is valid below it
	// Promise is the position below which a later record or a snapshot proves that the log was durable. It is 0 if the
	// damage is evident without such proof.
	Promise  uint64
	Snapshot bool // Promise comes from a snapshot
	What     string
}

func (e *DamageError) Error() string {
	witness := ""
	if e.Promise != 0 {
		who := "later record"
		if e.Snapshot {
			who = "snapshot"
		}
		witness = fmt.Sprintf(" A %s shows that everything below position %d was durable, so this is not a torn tail.",
			who, e.Promise)
	}
	return fmt.Sprintf("mmaplog: the log is damaged in %s at byte %d (position %d): %s.%s"+
		" The broker does not start, because it would lose acknowledged data."+
		" First copy the data directory and check the disk."+
		" `leasemq log verify` shows what is damaged. Restore the file from a backup, or run `leasemq log repair`,"+
		" which sets aside everything after the damage so that the broker can start without it.",
		e.File, e.Offset, e.Position, e.What, witness)
}

// VersionError means that a segment has a format that only a newer release can read. Nothing is damaged.
type VersionError struct {
	File  string
	Found uint32 // the format version of the segment
	Known uint32 // the newest version that this release reads
}

func (e *VersionError) Error() string {
	return fmt.Sprintf("mmaplog: %s has format version %d, but this leasemq knows versions up to %d: "+
		"a newer release wrote it."+
		" Start the broker with that version or a later one; nothing was changed.", e.File, e.Found, e.Known)
}

// AnchorError means that the log does not contain the record that a From describes. The snapshot belongs to another
// log, or to a part of this log that was lost.
type AnchorError struct {
	File     string // the segment file, or the log directory if no segment could hold the position
	Position uint64
	What     string
}

func (e *AnchorError) Error() string {
	return fmt.Sprintf("mmaplog: replay cannot begin at position %d in %s: %s", e.Position, e.File, e.What)
}

// RecordError means that there is no valid record at the requested position.
type RecordError struct {
	File     string
	Offset   int64 // in File
	Position uint64
	What     string
}

func (e *RecordError) Error() string {
	return fmt.Sprintf("mmaplog: no good record in %s at byte %d (position %d): %s", e.File, e.Offset, e.Position, e.What)
}

// Unwrap marks the error as proof of damage for the packages of the broker.
func (e *RecordError) Unwrap() error { return readfault.ErrDamaged }
