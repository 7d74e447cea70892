// Package mmaplog is the broker's commit log: an append-only sequence of records in segment files, with group commit
// and crash recovery. It understands record headers, but not messages. See docs/reference/file-formats.md for the
// layout, docs/crash-model.md for the guarantees, and docs/reference/recovery.md for each crash case.
//
// # The path of a record
//
//	Append (under the journal lock)    checksum, copy into the ring                  appended
//	    | Kick
//	writer goroutine                   ring -> segment: pwrite, or populate + store  written
//	    | always: at once; interval: every 100 ms
//	flusher goroutine                  fdatasync                                     synced
//	    | OnCommit
//	the caller sends the answers that wait for a position <= Committed
//
// The positions on the right are defined in docs/architecture.md (Log positions). The comment of [Log] lists their
// invariants.
//
// The caller serializes appends with its own lock, which in the broker is the journal lock. The holder of that lock is
// called the appender. The appender only copies records into the ring, a buffer in resident memory, so it never waits
// for the disk, makes a system call or takes a page fault. Everything that can stall runs in a system call on one of
// the log's goroutines, where the Go scheduler can see it. A store that faults on a slow disk would instead block its
// thread unnoticed, and the next garbage collection would then stop the whole process.
//
// The next batch accumulates while a flush runs, so the batch size adapts to the load. [Log.Linger] lets it accumulate a
// little longer. If the disk is slower than the senders, the ring fills up, which the broker sees in RingFree.
//
// # Promises
//
// Each record header contains the synced position at the time of the append. This value is the record's promise:
// everything below it was already durable. Recovery uses promises to tell damage, which lies below a promise, from a
// torn tail, which an interrupted write leaves and which is safe to truncate.
//
// # I/O modes
//
// Staged segments are written with pwrite. Mapped segments are written by storing into a memory mapping, except for bulk
// writes. The modes differ only in the implementation of the feeder interface. The format, recovery and tests are the
// same. docs/reference/storage-rules.md (Write mode) says which mode [IOAuto] selects.
//
// # Goroutines and locks
//
//	writer         copies records from the ring to segments                    writer.go
//	flusher        flushes written bytes, unless the writer does so itself     flush.go
//	preallocator   keeps one durable, empty segment ready                      prealloc.go
//	ring filler    faults in the ring's pages during its first lap             writer.go
//
// The goroutines communicate through atomic positions, each with one owner, and through signals that make them check
// their conditions again. An idle log runs no timer. All goroutines stop when the log ends, and Log.end ensures that
// none of them advances a position afterwards.
//
// The lock order is Log.removeMu, Log.segMu, openSegments.mu. Log.mu and shrinker.mu are leaves, and are never held
// together with segMu.
//
// # Repair
//
// A running log replaces a damaged record by another node's copy (restore.go). It writes an unreadable page whole
// (overwrite.go), keeps a copy that it cannot write in memory (memorycopies.go), and writes a deleted file again
// (recreate.go).
//
// # Recovery and deletion
//
// A replay begins at the position of a snapshot (begin.go). Older segments can be deleted (remove.go) while reads and
// scans (logscan.go) continue, and their space is freed in steps (shrink.go). Recovery finds and repairs the end of the
// log (recover.go). If Open fails, a Reader (offline.go) can still read the log and Repair (repair.go) can truncate it,
// both without a broker.
package mmaplog
