package consumequeue

import "sync/atomic"

// Stats holds the metrics of an index. The counters start at Open.
type Stats struct {
	Queues       int
	BlocksBytes  int // memory allocated for blocks, whether used or free
	DirtyBytes   int // bytes of blocks that wait for the writer
	Evictions    uint64
	BlocksStored uint64
	BlocksLoaded uint64
	StoreErrors  uint64
	LoadErrors   uint64
	MissingFiles uint64 // reads that found a needed file missing
	FilesRemoved uint64 // files deleted below a queue's Begin, with their topic, or by recovery
	Holes        uint64 // lost entries that loads, Read and Search have found, including repeats
	Repaired     uint64 // entries that Repair has stored
}

type counters struct {
	evictions, blocksStored, blocksLoaded, storeErrors, loadErrors, holes, repaired atomic.Uint64
}

// Stats returns the current metrics. Any goroutine may call it.
func (x *Index) Stats() Stats {
	x.mu.Lock()
	queues, chunks := len(x.queues), x.chunks
	x.mu.Unlock()
	return Stats{
		Queues:       queues,
		BlocksBytes:  chunks * chunkBlocks * BlockBytes,
		DirtyBytes:   int(x.dirty.Load()),
		Evictions:    x.stats.evictions.Load(),
		BlocksStored: x.stats.blocksStored.Load(),
		BlocksLoaded: x.stats.blocksLoaded.Load(),
		StoreErrors:  x.stats.storeErrors.Load(),
		LoadErrors:   x.stats.loadErrors.Load(),
		MissingFiles: x.files.missing.Load(),
		FilesRemoved: x.files.removed.Load(),
		Holes:        x.stats.holes.Load(),
		Repaired:     x.stats.repaired.Load(),
	}
}
