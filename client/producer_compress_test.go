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

func TestOnlyBodiesThatCannotShrinkSkipCompression(t *testing.T) {
	const size = 64 << 10
	random := testsize.Rand(t)
	noise, prose := randomBody(random, size), bytes.Repeat([]byte("a line of a report\n"), size/200)
	var embedding []byte
	for len(embedding) < size {
		embedding = binary.LittleEndian.AppendUint32(embedding, math.Float32bits(float32(random.NormFloat64())))
	}
	p := &Producer{compression: codec.Zstd, compressAbove: defaultCompressAbove}
	for name, x := range map[string]struct {
		body       []byte
		limitBytes int
		tried      bool
	}{
		"random":                  {noise, codec.MaxBody, false},
		"random above the limit":  {noise, size - 1, true},
		"random as base64":        {base64.StdEncoding.AppendEncode(nil, noise), codec.MaxBody, true},
		"a repeated random block": {bytes.Repeat(noise[:size/8], 8), codec.MaxBody, true},
		"text after random":       {slices.Concat(noise, prose), codec.MaxBody, true},
		"floating-point numbers":  {embedding, codec.MaxBody, true},
	} {
		if got := p.shouldCompress(x.body, x.limitBytes); got != x.tried {
			t.Errorf("%s: compression is tried: %v, want %v", name, got, x.tried)
		}
	}
}

// BenchmarkRandomBody compares the sample of 64 KiB of random bytes with an attempt to compress them.
func BenchmarkRandomBody(b *testing.B) {
	body := randomBody(testsize.Rand(b), 64<<10)
	b.Run("sample", func(b *testing.B) {
		p := &Producer{compression: codec.Zstd}
		for b.Loop() {
			p.shouldCompress(body, codec.MaxBody)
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
