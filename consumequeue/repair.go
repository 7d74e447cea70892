package consumequeue

import (
	"fmt"
	"slices"

	"github.com/leasemq/leasemq/mmaplog"
)

// maxRepairsPerPoll limits the repairs that one Poll applies to blocks in memory. The rest wait for the next call.
const maxRepairsPerPoll = 256

// repair holds entries that Repair has stored in the file, and that Poll must still copy into their block in memory.
type repair struct {
	queue *Queue
	piece
}

// reportHoles calls OnHole for each lost entry in entries, which start at the offset first. It checks Begin after the
// entries were read, so it reports nothing for a file that the sweeper deleted in the meantime.
func (x *Index) reportHoles(q *Queue, first uint64, entries []Entry) {
	for i := range entries {
		if offset := first + uint64(i); !entries[i].Written() && offset >= q.begin.Load() && !q.dropped.Load() {
			x.stats.holes.Add(1)
			x.opt.OnHole(q.topic, q.queue, offset)
		}
	}
}

// Repair overwrites lost or wrong entries of a queue, starting at the offset from. It stores them in the file, where
// they are durable after the next Sync. If their block is in memory, Repair calls OnLoad, and Block and Read return the
// new entries after the next Poll (for a loading block, after the Poll that collects the load).
//
// All entries must be below the queue's End. Repair skips those below Begin. It also skips those that have not been
// handed over to the writer yet, because they exist only in memory and cannot have been lost.
//
// If the disk has no room for their checksums, the entries count as lost again after a restart.
//
// Repair waits for the writer and the disk. Any goroutine may call it after Start, but not under the journal lock.
// After an error, some entries may have been stored, and it is safe to call it again. Repair reopens the file, and
// creates it if it is missing; the other entries of such a file are reported as holes when they are read.
func (x *Index) Repair(topic uint32, queue uint16, from uint64, entries []Entry) error {
	x.mu.Lock()
	q := x.queues[queueKey{topic, queue}]
	if q == nil {
		x.mu.Unlock()
		return fmt.Errorf("consumequeue: repair: topic %d queue %d does not exist", topic, queue)
	}
	flushed := q.flushed
	end := q.end.Load()
	x.mu.Unlock()
	if from > end || uint64(len(entries)) > end-from {
		return fmt.Errorf("consumequeue: repair: topic %d queue %d: %d entries from offset %d extend past the queue's end, %d", topic, queue, len(entries), from, end)
	}
	for i := range entries {
		if !entries[i].Written() {
			return fmt.Errorf("consumequeue: repair: topic %d queue %d: the entry for offset %d is empty", topic, queue, from+uint64(i))
		}
	}
	// After this wait, the writer has stored the entries to be repaired, and never gets those entries again. Nothing
	// else writes that range of the file then, and only the loader accesses it in a block without mu or the journal
	// lock. On a full disk, other blocks may stay unstored until consumers have used these entries to free space.
	entries = entries[:min(uint64(len(entries)), max(flushed, from)-from)]
	if err := x.awaitWriter(); err != nil && (!mmaplog.IsFull(err) || x.isBeingWritten(q, from, from+uint64(len(entries)))) {
		return err
	}
	resident := false
	for i := 0; len(entries) > 0; i++ {
		if i == 0 || from%FileEntries == 0 {
			x.files.reopen(keyOf(q, from))
		}
		n := min(uint64(len(entries)), BlockEntries-from%BlockEntries)
		inMemory, err := x.repairBlock(q, piece{from, entries[:n]})
		if err != nil {
			return err
		}
		resident = resident || inMemory
		from += n
		entries = entries[n:]
	}
	if resident {
		x.opt.OnLoad()
	}
	return nil
}

// isBeingWritten reports whether the writer may still read a block that holds any of the offsets [from, to) of q.
func (x *Index) isBeingWritten(q *Queue, from, to uint64) bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	for first := blockStart(from); first < to; first += BlockEntries {
		if hasPendingWrite(x.table.get(q, first)) {
			return true
		}
	}
	return false
}

// repairBlock stores a piece of one block in the file. If the block is in memory, it then queues the piece for Poll.
// This order ensures that a block that is loaded later gets the repaired entries.
func (x *Index) repairBlock(q *Queue, p piece) (resident bool, err error) {
	end := p.from + uint64(len(p.entries))
	if end <= q.begin.Load() {
		return false, nil
	}
	if err := x.files.replace(q, p); err != nil {
		return false, err
	}
	x.stats.repaired.Add(uint64(len(p.entries)))
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.table.get(q, blockStart(p.from)) == nil {
		return false, nil
	}
	x.repairs = append(x.repairs, repair{q, piece{p.from, slices.Clone(p.entries)}})
	x.updateInbox()
	return true, nil
}

// applyRepairs copies queued repairs into the blocks that are in memory. The caller must hold the journal lock and mu,
// and must not be using any block.
func (x *Index) applyRepairs() {
	if len(x.repairs) == 0 {
		return
	}
	n := min(len(x.repairs), maxRepairsPerPoll)
	later := x.repairs[:0]
	for _, r := range x.repairs[:n] {
		b := x.table.get(r.queue, blockStart(r.from))
		if b == nil {
			continue
		}
		if b.loading { // the load may have read the file before the repair
			later = append(later, r)
			continue
		}
		from := max(r.from, b.From)
		to := min(r.from+uint64(len(r.entries)), b.To)
		if from < to {
			copy(b.Entries[from-b.First:to-b.First], r.entries[from-r.from:])
		}
	}
	x.repairs = slices.Delete(x.repairs, len(later), n)
	x.updateInbox()
}
