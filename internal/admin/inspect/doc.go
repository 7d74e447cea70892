// Package inspect examines a data directory without a broker. Dump lists the records of the log, Verify checks the
// files for damage, and PlanRepair and Repair cut off the part of a log that prevents a broker from starting.
//
// Dump, Verify and PlanRepair take no lock and change nothing, so they can read the directory of a running broker. They
// may see only some of its concurrent changes, and do not report those as damage. Repair locks the directory. It moves
// files aside and never deletes log data. The package has no other locks.
//
// # Findings and notes
//
// Verify distinguishes findings from notes. A note describes something that a crash, a power loss or a running broker
// can leave, and that the next start fixes automatically: a torn tail, index entries that are not stored yet, or
// unfinished files. A finding has no such explanation, so its cause is damage or a bug in the broker.
//
// # Memory
//
// The log is read once, sequentially, at the speed of the disk. Apart from a few buffers, Verify keeps 12 bytes for
// each message that is still in its queue: the position of its record, and a checksum of the rest of its index entry.
// With messages of 1 KiB, that is about 1% of the log's size. Dump keeps the names of topics and groups, and the group
// of each session.
//
// Verify does not rebuild the broker's full state. It tracks only names, the first and next offset of each queue,
// delayed messages and the numbers of grants. It does not check leases.
package inspect

import (
	"log/slog"
	"path/filepath"

	"github.com/leasemq/leasemq/internal/storage/snapshot"
	"github.com/leasemq/leasemq/mmaplog"
)

// The parts of a data directory (docs/reference/storage-rules.md).
const (
	logDirName      = "log"
	snapshotDirName = "snapshots"
	queuesDirName   = "queues"
	keyFileName     = "receipt.key"

	// firstPosition is the position of the first record in a log from which nothing was deleted.
	firstPosition = 64
)

func storeOf(dir string) *snapshot.Store {
	return snapshot.NewStore(mmaplog.Tolerant(mmaplog.OS, slog.New(slog.DiscardHandler)), filepath.Join(dir, snapshotDirName))
}
