package codec

import (
	"bytes"
	"errors"
	"math/bits"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/klauspost/compress/zstd"

	"github.com/leasemq/leasemq/internal/testing/testsize"
)

func view(c Compression, raw int, body []byte) *View {
	return &View{Compression: c, RawBytes: uint32(raw), Body: body}
}

// What a consumer can read is not refused, however it was compressed.
func TestReadableBodiesPass(t *testing.T) {
	seed := testsize.Seed()
	r := rand.New(rand.NewPCG(seed, 0))
	for range testsize.Choose(5, 12, 40) {
		body := append(repetitive(r.IntN(300_000)), noise(r, r.IntN(300_000))...)
		body = append(body, make([]byte, r.IntN(300_000))...) // blocks of one byte repeated
		var packed []byte
		for rest := body; len(rest) > 0; {
			n := 1 + r.IntN(len(rest))
			window := zstd.WithWindowSize(1 << (10 + r.IntN(11)))
			sum := zstd.WithEncoderCRC(r.IntN(2) == 0)
			if r.IntN(2) == 0 {
				packed = append(packed, stream(t, rest[:n], window, sum)...)
			} else {
				e, err := zstd.NewWriter(nil, window, sum, zstd.WithSingleSegment(r.IntN(2) == 0))
				if err != nil {
					t.Fatal(err)
				}
				packed = e.EncodeAll(rest[:n], packed)
			}
			if r.IntN(4) == 0 {
				packed = append(packed, 0x50, 0x2a, 0x4d, 0x18, 3, 0, 0, 0, 1, 2, 3) // a frame to be skipped
			}
			rest = rest[n:]
		}
		m := Message{Compression: Zstd, RawBytes: uint32(len(body)), Body: packed}
		if got, err := m.Decompress(); err != nil || !bytes.Equal(got, body) {
			t.Fatalf("seed %d: the test made no good body: %v", seed, err)
		}
		if err := view(Zstd, len(body), packed).CheckCompressed(); err != nil {
			t.Fatalf("seed %d: a good body is refused: %v", seed, err)
		}
	}
	for _, c := range compressions {
		m := Message{Body: repetitive(100_000)}
		if err := m.Compress(c); err != nil {
			t.Fatal(err)
		}
		if err := view(c, 100_000, m.Body).CheckCompressed(); err != nil {
			t.Errorf("%v: %v", c, err)
		}
	}
}

// A window that is too large for consumers is rejected with an error that names it. The largest allowed one is
// accepted.
func TestWindowsOverTheLimit(t *testing.T) {
	body := repetitive(100_000)
	for window, readable := range map[int]bool{MaxWindow: true, 2 * MaxWindow: false, zstd.MaxWindowSize: false} {
		// An encoder would allocate twice the window, so the test writes the window into the frame's header.
		const windowDescriptorAt = 5
		frame := stream(t, body, zstd.WithWindowSize(zstd.MinWindowSize))
		frame[windowDescriptorAt] = byte(bits.TrailingZeros(uint(window/zstd.MinWindowSize)) << 3)
		for _, before := range [][]byte{nil, stream(t, body)} { // the first frame, and a later one
			m := Message{Compression: Zstd, RawBytes: 100_000, Body: append(before, frame...)}
			if before != nil {
				m.RawBytes *= 2
			}
			_, readErr := m.Decompress()
			err := view(Zstd, int(m.RawBytes), m.Body).CheckCompressed()
			if (readErr == nil) != readable || (err == nil) != readable {
				t.Errorf("a window of %d bytes: %v; consumers say: %v", window, err, readErr)
			}
			if !readable && (!errors.Is(err, ErrTooLarge) || !strings.Contains(err.Error(), "limit 16777216")) {
				t.Errorf("the limit is not named: %v", err)
			}
		}
	}
}

// Every body that CheckCompressed rejects is unreadable, and it rejects all that the frame headers show to be so.
func TestUnreadableBodiesAreFound(t *testing.T) {
	seed := testsize.Seed()
	r := rand.New(rand.NewPCG(seed, 0))
	for name, m := range hostileBodies(t, r) {
		if m.Compression > S2 || m.RawBytes > MaxDecompressed {
			continue // View.Parse refuses these
		}
		err := view(m.Compression, int(m.RawBytes), m.Body).CheckCompressed()
		switch name {
		case "a bomb that does not", "a bomb in many frames", "a bomb over the limit", "a bomb that claims nothing", "half of it, 2", "one byte cut off, 2",
			"s2 that claims and has little":
			if err != nil {
				t.Errorf("seed %d: %s: found without a look at the data? %v", seed, name, err)
			}
		default:
			if err == nil {
				t.Errorf("seed %d: %s: not found", seed, name)
			}
		}
	}
}

func TestFrameSizesCannotWrapAround(t *testing.T) {
	// An empty frame with a small window that declares 2^63 bytes.
	frame := []byte("\x28\xb5\x2f\xfd\xc0\x00\x00\x00\x00\x00\x00\x00\x00\x80\x01\x00\x00")
	if err := view(Zstd, 0, bytes.Repeat(frame, 2)).CheckCompressed(); !errors.Is(err, ErrMessage) {
		t.Errorf("two frames whose sizes add up to 2^64: %v", err)
	}
}

func BenchmarkCheckCompressed(b *testing.B) {
	m := Message{Body: repetitive(16 << 10)}
	if err := m.Compress(Zstd); err != nil {
		b.Fatal(err)
	}
	v := view(Zstd, 16<<10, m.Body)
	b.ReportAllocs()
	for b.Loop() {
		if err := v.CheckCompressed(); err != nil {
			b.Fatal(err)
		}
	}
}
