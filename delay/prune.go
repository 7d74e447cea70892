package delay

import "slices"

// The entry of a message that was recalled, replaced or moved is dead. Dead entries cost as much as live ones when they
// are listed or become due, so pruning removes them early. It filters the heaps, and has the runs merged whose entries
// are mostly dead. Such a merge writes fewer entries than it removes.

const (
	// pruneBatch is the number of entries that prune passes to Options.Pending at once.
	pruneBatch = 8 << 10
	// sampleBlocks is the number of blocks that are read to estimate how much of a run is dead.
	sampleBlocks = 8
)

// pruneDue reports whether enough entries have died since the last pruning. dead is the estimated number of dead
// entries. The caller must not hold mu.
func (x *Index) pruneDue() (dead uint64, due bool) {
	live, known := x.o.Live()
	if !known {
		return 0, false
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	var untaken uint64
	for kind := range Kind(Kinds) {
		x.absorb(kind)
		untaken += uint64(x.kinds[kind].memory.len())
		for _, r := range x.kinds[kind].runs {
			untaken += r.entries - min(r.next, r.entries)
		}
	}
	dead = untaken - min(live, untaken)
	x.deadAfterPrune = min(x.deadAfterPrune, dead)
	return dead, dead-x.deadAfterPrune > uint64(x.o.MemoryEntries/2)
}

// prune removes the dead entries from the heaps and marks the runs that are mostly dead, if that is due.
func (x *Index) prune() {
	dead, due := x.pruneDue()
	if !due {
		return
	}
	for kind := range Kind(Kinds) {
		dead -= min(dead, uint64(x.pruneHeap(kind)))
		x.markDeadRuns(kind)
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	x.deadAfterPrune = dead
}

// pruneHeap removes the dead entries from the heap of a kind, and returns their number.
func (x *Index) pruneHeap(kind Kind) (removed int) {
	x.mu.Lock()
	defer x.mu.Unlock()
	l := &x.kinds[kind]
	all := l.memory.sort()
	live := x.keepPending(all)
	if removed = len(all) - len(live); removed > 0 {
		l.memory.sorted, x.dirty = live, true
		x.updateNextDue(kind)
		x.releaseMemory(removed)
	}
	return removed
}

// markDeadRuns samples the files of a kind, and marks those for the next merge whose entries are mostly dead.
func (x *Index) markDeadRuns(kind Kind) {
	sources := x.fileSources(kind)
	defer x.releaseSources(sources)
	var sample []Entry
	var raw []byte
	for _, s := range sources {
		sample = sample[:0]
		step := max((s.run.entries-s.at)/sampleBlocks, blockEntries)
		for at := s.at; at < s.run.entries; at += step {
			sample, _ = s.run.read(sample, at, 1, &raw) // damage is handled by the reader that needs the block
		}
		if live := x.keepPending(sample); 2*len(live) < len(sample) {
			x.mu.Lock()
			s.run.mostlyDead = true
			x.mu.Unlock()
		}
	}
}

// fileSources returns a source for each file of a kind that has entries to take. The caller must call releaseSources.
func (x *Index) fileSources(kind Kind) (sources []source) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, r := range x.kinds[kind].runs {
		if r.file != nil && r.next < r.entries {
			r.readers++
			sources = append(sources, source{run: r, at: r.next, pinned: r})
		}
	}
	return sources
}

// keepPending moves the entries of pending messages to the front of entries, in their order, and returns that part.
func (x *Index) keepPending(entries []Entry) []Entry {
	n := min(len(entries), pruneBatch)
	live, numbers, keep := entries[:0], make([]uint64, n), make([]bool, n)
	for batch := range slices.Chunk(entries, pruneBatch) {
		for i := range batch {
			numbers[i] = batch[i].Number
		}
		x.o.Pending(numbers[:len(batch)], keep[:len(batch)])
		for i := range batch {
			if keep[i] {
				live = append(live, batch[i])
			}
		}
	}
	return live
}
