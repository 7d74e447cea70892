package client

import (
	"bytes"
	"encoding/base64"
	"encoding/binary"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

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

// compresses reports whether p sends body compressed.
func compresses(t testing.TB, p *Producer, body []byte, limitBytes int) bool {
	m := codec.Message{Body: body}
	if err := p.compress(&m, limitBytes); err != nil {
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
		p := &Producer{compression: codec.Zstd}
		compresses(t, p, noise, codec.MaxBody)
		alone := compresses(t, &Producer{compression: codec.Zstd}, x.body, x.limitBytes)
		if got := compresses(t, p, x.body, x.limitBytes); got != alone {
			t.Errorf("%s: compressed after a random body: %v, and by a new producer: %v", name, got, alone)
		}
	}
}

func TestUniformBodiesAreSkippedOnlyAfterOneHasFailedToShrink(t *testing.T) {
	noise := randomBody(rand.New(rand.NewPCG(1, 1)), 64<<10) // a rare seed would give a sample that is not uniform
	repeated := slices.Concat(noise[:30_011], noise[:30_011], noise[:30_011])
	p := &Producer{compression: codec.Zstd}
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

// BenchmarkRandomBody compares what a producer spends on 64 KiB of random bytes with an attempt to compress them.
func BenchmarkRandomBody(b *testing.B) {
	body := randomBody(testsize.Rand(b), 64<<10)
	b.Run("producer", func(b *testing.B) {
		p := &Producer{compression: codec.Zstd}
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
