package client

import "github.com/leasemq/leasemq/codec"

// Images, archives and encrypted data do not shrink, and zstd takes longer to find that out than the rest of their send
// takes. A sample shows that their bytes are uniform. So are those of a list of random ids, which shrinks if ids recur. A
// producer therefore skips uniform bodies only after one has failed to shrink, and then tries again from time to time.
const (
	// sampleAboveBytes is the size up to which trying to compress costs little more than the sample.
	sampleAboveBytes = 16 << 10
	// The sample consists of sampleRuns runs of sampleRunBytes each, which are spread evenly over the body.
	sampleRuns     = 32
	sampleRunBytes = 64
	// uniformSkips is the number of uniform bodies that are skipped after one that did not shrink.
	uniformSkips = 15
)

// compress compresses the body of x if that is worthwhile. A body above the broker's limit is always tried, because the
// smallest gain may make it fit.
func (p *Producer) compress(x *codec.Message, limitBytes int) error {
	size := len(x.Body)
	if p.compression == codec.None || size <= p.compressAbove {
		return nil
	}
	uniform := p.compression == codec.Zstd && size > sampleAboveBytes && size <= limitBytes && hasUniformBytes(x.Body)
	if uniform && p.skipsLeft.Add(-1) >= 0 {
		return nil
	}
	err := x.Compress(p.compression)
	if uniform && x.Compression == codec.None {
		p.skipsLeft.Store(uniformSkips)
	}
	return err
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
