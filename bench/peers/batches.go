package main

import (
	"fmt"
	"strconv"
	"strings"
)

// No batch size suits every broker, so each tries the same sizes where its API has a choice. Each size is a way of its
// own, whose name ends with the size.

const batchLabel = "batches of "

// parseBatches parses the value of --batches.
func parseBatches(list string) (sizes []int, err error) {
	for field := range strings.SplitSeq(list, ",") {
		n, err := strconv.Atoi(field)
		if err != nil || n < postBatch || postWindow%n != 0 {
			return nil, fmt.Errorf("--batches: %q is not 64, 128, 256 or 512", field)
		}
		sizes = append(sizes, n)
	}
	return sizes, nil
}

// onlySends reports whether w sends batches at full speed, and onlyTakes whether it consumes them.
func (w workload) onlySends() bool { return w.sends && !w.takes && !w.single && w.callers == 0 }
func (w workload) onlyTakes() bool { return w.takes && !w.sends && w.callers == 0 }

// inBatches returns a variant of way for each batch size of w. Sizes above limit, which is the maximum of the peer's
// API, are lowered to it.
func (w workload) inBatches(way string, limit int) (ways []string) {
	tried := map[int]bool{}
	for _, n := range w.batches {
		if n = min(n, limit); !tried[n] {
			ways = append(ways, strings.TrimPrefix(fmt.Sprint(way, ", ", batchLabel, n), ", "))
		}
		tried[n] = true
	}
	if len(ways) == 0 {
		return []string{way}
	}
	return ways
}

// batchOf returns the batch size that way names, or else fallback.
func batchOf(way string, fallback int) int {
	_, size, _ := strings.Cut(way, batchLabel)
	if n, err := strconv.Atoi(size); err == nil {
		return n
	}
	return fallback
}
