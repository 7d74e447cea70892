package client

import (
	"bytes"
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/klauspost/compress/snappy"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/testing/testsize"
)

func randomBody(random *rand.Rand, n int) []byte {
	body := make([]byte, n)
	for i := range body {
		body[i] = byte(random.Uint32())
	}
	return body
}

func defaultCompressor() *compressor {
	c := new(compressor)
	c.init(CompressDefault, 0)
	return c
}

// compresses reports whether c compresses body.
func compresses(t testing.TB, c *compressor, body []byte, limitBytes int) bool {
	return compressesFor(t, c, "t", body, limitBytes)
}

func compressesFor(t testing.TB, c *compressor, topic string, body []byte, limitBytes int) bool {
	m := codec.Message{Body: body}
	var buffer compressionBuffer
	defer buffer.release()
	if err := c.compress(&m, topic, limitBytes, &buffer); err != nil {
		t.Fatal(err)
	}
	return m.Compression != codec.None
}

func TestRandomBodiesDoNotStopTheCompressionOfOthers(t *testing.T) {
	const size = 64 << 10
	random := testsize.Rand(t)
	noise, prose := randomBody(random, size), bytes.Repeat([]byte("a line of a report\n"), size/200)
	var embedding []byte
	for len(embedding) < size {
		embedding = binary.LittleEndian.AppendUint32(embedding, math.Float32bits(float32(random.NormFloat64())))
	}
	for name, x := range map[string]struct {
		body       []byte
		limitBytes int
	}{
		"a repeated block above the limit": {bytes.Repeat(noise[:size/8], 8), size - 1},
		"random bytes as base64":           {base64.StdEncoding.AppendEncode(nil, noise), codec.MaxBody},
		"text after random bytes":          {slices.Concat(noise, prose), codec.MaxBody},
		"floating-point numbers":           {embedding, codec.MaxBody},
	} {
		p := defaultCompressor()
		compresses(t, p, noise, codec.MaxBody)
		alone := compresses(t, defaultCompressor(), x.body, x.limitBytes)
		if got := compresses(t, p, x.body, x.limitBytes); got != alone {
			t.Errorf("%s: compressed after a random body: %v, and by a new producer: %v", name, got, alone)
		}
	}
}

func TestUniformBodiesAreSkippedOnlyAfterOneHasFailedToShrink(t *testing.T) {
	noise := randomBody(rand.New(rand.NewPCG(1, 1)), 64<<10) // a rare seed would give a sample that is not uniform
	repeated := slices.Concat(noise[:30_011], noise[:30_011], noise[:30_011])
	p := defaultCompressor()
	for range 2 {
		for range 3 {
			if !compresses(t, p, repeated, codec.MaxBody) {
				t.Fatal("a uniform body that shrinks is not compressed")
			}
		}
		compresses(t, p, noise, codec.MaxBody)
		for i := range uniformSkips {
			if compresses(t, p, repeated, codec.MaxBody) {
				t.Fatalf("only %d uniform bodies are skipped", i)
			}
		}
	}
}

func TestSmallBodiesAreSkippedOnlyInATopicWhereTheyKeepFailingToShrink(t *testing.T) {
	noise, prose := randomBody(testsize.Rand(t), 1000), bytes.Repeat([]byte("a line of a report\n"), 50)
	c := defaultCompressor()
	send := func(topic string, body []byte) bool { return compressesFor(t, c, topic, body, codec.MaxBody) }
	for range 10 {
		for range maxMisses - 1 {
			send("mixed", noise)
		}
		if !send("mixed", prose) {
			t.Fatal("a few random bodies have stopped the compression of a topic")
		}
	}
	for range maxMisses {
		send("images", noise)
	}
	for i := range 10 * len(c.misses) { // some of these topics have the same entry of the cache
		if !send(fmt.Sprint("orders-", i), prose) {
			t.Fatal("the random bodies of one topic have stopped the compression of another")
		}
	}
	skipped := 0
	for ; skipped < 2*retryEvery && !send("images", prose); skipped++ {
	}
	if want := retryEvery - maxMisses - 1; skipped != want || !send("images", prose) {
		t.Errorf("%d bodies were skipped before compression resumed, want %d", skipped, want)
	}
}

func TestASmallBodyThatBarelyShrinksIsCompressedOnlyToFitTheLimit(t *testing.T) {
	body := slices.Concat(make([]byte, 100), randomBody(testsize.Rand(t), 900))
	if compresses(t, defaultCompressor(), body, codec.MaxBody) || !compresses(t, defaultCompressor(), body, 990) {
		t.Error("the body must be compressed for the lower limit alone")
	}
}

// Other languages have libraries for Snappy, but not for the extensions of S2, which long repetitions would use.
func TestSmallBodiesAreSnappyBlocks(t *testing.T) {
	for _, body := range [][]byte{make([]byte, maxSmallBytes), bytes.Repeat([]byte("abcdefg"), 500)} {
		m := codec.Message{Body: body}
		ok(t, defaultCompressor().compress(&m, "t", codec.MaxBody, new(compressionBuffer)))
		if got, err := snappy.DecodeStrict(nil, m.Body); err != nil || !bytes.Equal(got, body) {
			t.Errorf("%d of %d bytes, %v", len(got), len(body), err)
		}
	}
}

func TestReleasingABatchLeavesTheDecompressedBodiesOfOthersAlone(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		c, p := b.client(Options{})
		s := p.session(c)
		var kept, want [][]byte
		for i := range 40 {
			body := bytes.Repeat([]byte{byte(i)}, 600+i%7*500)
			m := codec.Message{Body: body}
			ok(t, m.Compress(codec.S2))
			payload, err := m.Append(nil)
			ok(t, err)
			batch := p.popped(s, payloadRecord(uint64(i), payload))
			got, err := batch.Deliveries[0].Body()
			if err != nil || !bytes.Equal(got, body) || cap(got) != len(got) {
				t.Fatalf("body %d has %d bytes in %d, want %d: %v", i, len(got), cap(got), len(body), err)
			}
			if i%3 == 0 {
				kept, want = append(kept, got), append(want, body)
			} else {
				batch.Release()
			}
		}
		if !slices.EqualFunc(kept, want, bytes.Equal) {
			t.Error("a body was overwritten although its batch was not released")
		}
	})
}

// BenchmarkSmallBody measures what the default costs a producer for a body of 1 KiB.
func BenchmarkSmallBody(b *testing.B) {
	random := testsize.Rand(b)
	var text []byte
	for len(text) < 1000 {
		text = fmt.Appendf(text, `{"sku":"%08x","quantity":%d,"currency":"EUR"},`, random.Uint32(), random.IntN(9))
	}
	for name, body := range map[string][]byte{"json": text, "random": randomBody(random, 1000)} {
		b.Run(name, func(b *testing.B) {
			c := defaultCompressor()
			b.ReportAllocs()
			began := cpuTime()
			for b.Loop() {
				compresses(b, c, body, codec.MaxBody)
			}
			report(b, 1, began)
		})
	}
}

// BenchmarkRandomBody compares what a producer spends on 64 KiB of random bytes with an attempt to compress them.
func BenchmarkRandomBody(b *testing.B) {
	body := randomBody(testsize.Rand(b), 64<<10)
	b.Run("producer", func(b *testing.B) {
		p := defaultCompressor()
		for b.Loop() {
			compresses(b, p, body, codec.MaxBody)
		}
	})
	b.Run("compress", func(b *testing.B) {
		for b.Loop() {
			m := codec.Message{Body: body}
			if err := m.Compress(codec.Zstd); err != nil {
				b.Fatal(err)
			}
		}
	})
}
