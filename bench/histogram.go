package bench

import (
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"
)

// A histogram records values with an error below 0.1 %. Values above histogramLongest count as that maximum.
const (
	histogramLongest = 48 * time.Hour
	histogramDigits  = 3
)

// Histogram is an HdrHistogram of durations. The zero value is empty. It is not safe for concurrent use; use one per
// goroutine and combine them with Merge.
type Histogram struct {
	h    *hdrhistogram.Histogram
	most time.Duration
}

func (h *Histogram) made() *hdrhistogram.Histogram {
	if h.h == nil {
		h.h = hdrhistogram.New(1, int64(histogramLongest), histogramDigits)
	}
	return h.h
}

// Record records the duration d n times.
func (h *Histogram) Record(d time.Duration, n int) {
	d = max(d, 0)
	h.made().RecordValues(int64(min(d, histogramLongest)), int64(n)) // cannot fail: the value is in range
	h.most = max(h.most, d)
}

// Merge adds the values of other to h.
func (h *Histogram) Merge(other *Histogram) {
	if other.h != nil {
		h.made().Merge(other.h)
	}
	h.most = max(h.most, other.most)
}

// Reset empties h and keeps its memory.
func (h *Histogram) Reset() {
	if h.h != nil {
		h.h.Reset()
	}
	h.most = 0
}

// Count returns the number of recorded durations.
func (h *Histogram) Count() uint64 {
	if h.h == nil {
		return 0
	}
	return uint64(h.h.TotalCount())
}

// Max returns the exact longest duration.
func (h *Histogram) Max() time.Duration { return h.most }

// Quantile returns the q-quantile for q from 0 to 1, or 0 if h is empty.
func (h *Histogram) Quantile(q float64) time.Duration {
	if h.h == nil {
		return 0
	}
	return min(time.Duration(h.h.ValueAtQuantile(100*q)), h.most)
}
