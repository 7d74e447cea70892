package mmaplog

import (
	"sync/atomic"
	"time"
)

// Stats holds the log's counters since Open, and its current gauges.
type Stats struct {
	Appended, Written, Synced uint64

	Writes, WrittenBytes  int64 // the writer's steps, and their total size
	Flushes, FlushedBytes int64 // FlushedBytes/Flushes is the average size of a group commit
	FlushTime, FlushMax   time.Duration
	BoundWaits            int64 // how often the writer waited because too much was unsynced
	SegmentWaits          int64 // how often the writer waited for a new segment
	Populates             int64 // the writes through a mapping, each of which first populates its pages
	PopulatedBytes        int64 // their part of WrittenBytes
	PopulateTime          time.Duration
	SegmentsMade          int64
	SegmentsRemoved       int64

	Segments      int
	RingUsed      int64 // bytes appended but not written
	Unsynced      int64 // bytes written but not synced
	UnsyncedLimit int64 // the current limit on Unsynced
	UnsyncedAge   time.Duration
	DiskRate      int64 // the measured flush rate in bytes per second; 0 if unknown
	DiskFull      bool
}

// counters holds the atomic counters behind Stats.
type counters struct {
	restored                                 atomic.Uint64
	writes, writtenBytes                     atomic.Int64
	flushes, flushedBytes                    atomic.Int64
	flushNanos, flushMaxNanos                atomic.Int64
	boundWaits, segmentWaits                 atomic.Int64
	populates, populatedBytes, populateNanos atomic.Int64
	segmentsMade, segmentsRemoved            atomic.Int64
	dirtySince                               atomic.Int64 // from monotonic; valid while written > synced
}

// flushed counts one flush. Only the flushing goroutine calls it.
func (c *counters) flushed(took time.Duration, bytes int64) {
	c.flushes.Add(1)
	c.flushedBytes.Add(bytes)
	c.flushNanos.Add(int64(took))
	if int64(took) > c.flushMaxNanos.Load() {
		c.flushMaxNanos.Store(int64(took))
	}
}

// Stats returns the current statistics. The fields are read one after another, not as an atomic snapshot.
func (l *Log) Stats() Stats {
	c := &l.stats
	s := Stats{
		Synced:         l.Synced(),
		Written:        l.Written(),
		Appended:       l.Appended(),
		Writes:         c.writes.Load(),
		WrittenBytes:   c.writtenBytes.Load(),
		Flushes:        c.flushes.Load(),
		FlushedBytes:   c.flushedBytes.Load(),
		FlushTime:      time.Duration(c.flushNanos.Load()),
		FlushMax:       time.Duration(c.flushMaxNanos.Load()),
		BoundWaits:     c.boundWaits.Load(),
		SegmentWaits:   c.segmentWaits.Load(),
		Populates:      c.populates.Load(),
		PopulatedBytes: c.populatedBytes.Load(),
		PopulateTime:   time.Duration(c.populateNanos.Load()),
		SegmentsMade:   c.segmentsMade.Load(),
		Segments:       len(l.segments.Load().list),
		UnsyncedLimit:  l.unsynced.limit.Load(),
		DiskRate:       l.unsynced.rate.Load(),
		DiskFull:       l.DiskFull(),

		SegmentsRemoved: c.segmentsRemoved.Load(),
	}
	s.RingUsed = int64(s.Appended - s.Written)
	s.Unsynced = int64(s.Written - s.Synced)
	if s.Unsynced > 0 {
		s.UnsyncedAge = time.Duration(max(0, monotonic()-c.dirtySince.Load()))
	}
	return s
}

var processStart = time.Now()

// monotonic returns the nanoseconds since the process started.
func monotonic() int64 { return int64(time.Since(processStart)) }
