package client

import (
	"github.com/klauspost/compress/s2"

	"github.com/leasemq/leasemq/codec"
)

// Images, archives and encrypted data do not shrink, and zstd takes longer to find that out than the rest of their send
// takes. The producer therefore examines a large body first.
const (
	// sampleAboveBytes is the size up to which trying to compress costs little more than the sample.
	sampleAboveBytes = 16 << 10
	// The sample consists of sampleRuns runs of sampleRunBytes each, which are spread evenly over the body.
	sampleRuns     = 32
	sampleRunBytes = 64
)

// shouldCompress reports whether to try compressing body. A body above the broker's limit is always tried, because the
// smallest gain may make it fit.
func (p *Producer) shouldCompress(body []byte, limitBytes int) bool {
	switch {
	case p.compression == codec.None, len(body) <= p.compressAbove:
		return false
	case p.compression != codec.Zstd, len(body) <= sampleAboveBytes, len(body) > limitBytes:
		return true
	}
	// Uniform bytes can still repeat. The estimate finds a block that recurs often, but can miss one that recurs only
	// once and far apart.
	return !hasUniformBytes(body) || s2.EstimateBlockSize(body) >= 0
}

// hasUniformBytes reports whether all byte values are about equally frequent in a sample of body.
func hasUniformBytes(body []byte) bool {
	var counts [256]uint16
	for i := range sampleRuns {
		at := i * (len(body) - sampleRunBytes) / (sampleRuns - 1)
		for _, b := range body[at : at+sampleRunBytes] {
			counts[b]++
		}
	}
	equalPairs := 0
	for _, n := range counts {
		equalPairs += int(n) * (int(n) - 1) / 2
	}
	// Random bytes stay well within the margin of a sixteenth. Within it, a byte carries at least 7.9 bits.
	const sampleBytes = sampleRuns * sampleRunBytes
	const pairsIfRandom = sampleBytes * (sampleBytes - 1) / 2 / len(counts)
	return equalPairs <= pairsIfRandom+pairsIfRandom/16
}
