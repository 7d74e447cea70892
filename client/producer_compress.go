package client

import (
	"hash/maphash"
	"sync"
	"sync/atomic"

	"github.com/leasemq/leasemq/codec"
)

// Compression selects how a producer compresses bodies.
type Compression uint8

const (
	CompressDefault Compression = iota // Snappy for blocks and for bodies of up to 4 KiB, and zstd for larger bodies
	CompressZstd
	CompressS2 // Snappy, which is a subset of S2; faster than zstd, but compresses less
	CompressNone
)

// On a small body, zstd takes several times as long as the rest of its send, and five times as long as Snappy.
const (
	// minSmallBytes is the size up to which a body has too few repetitions to be worth trying.
	minSmallBytes = 512
	maxSmallBytes = 4096
	// A small body must shrink by one part in minSavingParts to be worth the time of its consumers.
	minSavingParts = 8
	// After maxMisses small bodies of a topic in a row have not shrunk, only one in retryEvery is tried.
	maxMisses  = 8
	retryEvery = 32
)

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

// compressor decides which bodies of a producer to compress. After init, it is safe for concurrent use.
type compressor struct {
	aboveBytes    int
	isDefault     bool // neither option is set
	algorithm     codec.Compression
	snappyIfSmall bool         // overrides algorithm for bodies of up to maxSmallBytes
	skipsLeft     atomic.Int64 // if positive, how many more uniform bodies stay uncompressed
	// misses is a cache by the hash of the topic. A topic that loses its entry to another one is merely tried again.
	misses [32]atomic.Pointer[topicMisses]
}

// topicMisses counts the small bodies of a topic that were sent uncompressed since the last one shrank.
type topicMisses struct {
	topic string
	count atomic.Uint64
}

var topicSeed = maphash.MakeSeed()

// init applies ProducerOptions.Compression and ProducerOptions.CompressAbove.
func (c *compressor) init(choice Compression, aboveBytes int) {
	c.aboveBytes = maxSmallBytes
	switch choice {
	case CompressDefault:
		c.algorithm, c.snappyIfSmall, c.aboveBytes = codec.Zstd, true, minSmallBytes
	case CompressZstd:
		c.algorithm = codec.Zstd
	case CompressS2:
		c.algorithm = codec.S2
	}
	if aboveBytes > 0 {
		c.aboveBytes = aboveBytes
	}
	c.isDefault = choice == CompressDefault && aboveBytes <= 0
}

// compress compresses the body of x if that is worthwhile. A body above the broker's limit is always tried, because the
// smallest gain may make it fit.
func (c *compressor) compress(x *codec.Message, topic string, limitBytes int, buffer *compressionBuffer) error {
	switch size := len(x.Body); {
	case size <= c.aboveBytes:
		return nil
	case size > limitBytes && c.algorithm != codec.None:
		return x.Compress(c.algorithm)
	case size <= maxSmallBytes && c.snappyIfSmall:
		return c.compressSmall(x, topic, buffer)
	case c.algorithm == codec.None:
		return nil
	}
	uniform := c.algorithm == codec.Zstd && len(x.Body) > sampleAboveBytes && hasUniformBytes(x.Body)
	if uniform && c.skipsLeft.Add(-1) >= 0 {
		return nil
	}
	err := x.Compress(c.algorithm)
	if uniform && x.Compression == codec.None {
		c.skipsLeft.Store(uniformSkips)
	}
	return err
}

func (c *compressor) compressSmall(x *codec.Message, topic string, buffer *compressionBuffer) error {
	entry := &c.misses[maphash.String(topicSeed, topic)%uint64(len(c.misses))]
	misses := entry.Load()
	if misses != nil && misses.topic != topic {
		misses = nil
	}
	if misses != nil { // the body counts as a miss unless it shrinks
		if n := misses.count.Add(1); n > maxMisses && n%retryEvery != 0 {
			return nil
		}
	}
	small := codec.Message{Body: x.Body}
	if err := small.CompressInto(codec.S2, buffer.bytes()); err != nil {
		return err
	}
	switch {
	case hasShrunk(len(x.Body), len(small.Body)):
		x.Compression, x.RawBytes, x.Body = small.Compression, small.RawBytes, small.Body
		if misses != nil {
			entry.CompareAndSwap(misses, nil)
		}
	case misses == nil:
		misses = &topicMisses{topic: topic}
		misses.count.Store(1)
		entry.Store(misses)
	}
	return nil
}

func hasShrunk(before, after int) bool { return after < before-before/minSavingParts }

// compressBlock returns the joined bodies of a block's members, compressed if that is worthwhile. The result may lie in
// buffer.
func (c *compressor) compressBlock(bodies codec.Message, members int, buffer []byte) codec.Message {
	algorithm, aboveBytes := c.algorithm, c.aboveBytes
	if c.snappyIfSmall {
		algorithm = codec.S2
	}
	if !c.isDefault {
		aboveBytes = min(aboveBytes, codec.MaxBlockBytes) * members
	}
	compressed := bodies
	if len(bodies.Body) <= aboveBytes || compressed.CompressInto(algorithm, buffer) != nil ||
		!hasShrunk(len(bodies.Body), len(compressed.Body)) {
		return bodies
	}
	return compressed
}

// compressionBuffer holds one small compressed body until it has been copied into a request. The zero value is ready
// for use, and takes memory only when it is needed.
type compressionBuffer struct{ memory *compressionMemory }

// compressionMemory has room for a small body that grows, as Snappy requires.
type compressionMemory [maxSmallBytes + maxSmallBytes/4]byte

var compressionMemories = sync.Pool{New: func() any { return new(compressionMemory) }}

func (b *compressionBuffer) bytes() []byte {
	if b.memory == nil {
		b.memory = compressionMemories.Get().(*compressionMemory)
	}
	return b.memory[:]
}

func (b *compressionBuffer) release() {
	if b.memory != nil {
		compressionMemories.Put(b.memory)
		b.memory = nil
	}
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
