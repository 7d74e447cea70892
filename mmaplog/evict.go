package mmaplog

// Written data stays in the page cache until memory runs short. A broker at full speed would thus fill the machine's
// memory within a minute, at the expense of other programs. Each further write would first need a free page, which a
// virtual machine often has to fetch from its host; this can take more than half of the CPU time of a send. The broker
// therefore evicts durable data that no consumer is about to read, and later writes reuse those pages.

// Evictable returns the position below which Evict has an effect. Pages that are not yet durable, or that are mapped
// for writing, cannot be evicted.
func (l *Log) Evictable() uint64 {
	synced := l.synced.Load()
	if l.mode == IOMapped {
		return l.geo.base(l.geo.segment(synced)) + uint64(windowStart(l.geo.offset(synced)))
	}
	return synced
}

// Evict advises the kernel to drop the positions [from, to), which must lie below Evictable, from the page cache. They
// remain readable from the disk. Evict may wait for file system locks, but not for the disk.
func (l *Log) Evict(from, to uint64) {
	for from < to {
		end := min(to, l.geo.base(l.geo.segment(from)+1))
		if o := l.tryOpenAt(from); o != nil {
			o.file.Evict(l.geo.offset(from), int64(end-from))
			o.release()
		}
		from = end
	}
}

// tryOpenAt is like openAt, for optional work. It does not wait for a free descriptor, and returns nil on any failure.
func (l *Log) tryOpenAt(pos uint64) *openSegment {
	s, err := l.segmentAt(pos)
	if err != nil {
		return nil
	}
	if o := s.acquire(); o != nil {
		return o
	}
	fs := l.o.FS
	if tolerant, ok := fs.(*tolerantFS); ok {
		fs = tolerant.FS
	}
	o, _ := l.openFiles.open(fs, s)
	return o
}
