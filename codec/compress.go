package codec

import (
	"encoding/binary"
	"fmt"
	"slices"
	"sync"

	"github.com/klauspost/compress/s2"
	"github.com/klauspost/compress/zstd"
)

// The producer's client compresses a body, and the consumer's client decompresses it. The broker stores and delivers it
// unchanged. A body that compression does not shrink stays uncompressed.

var zstdEncoder = sync.OnceValue(func() *zstd.Encoder {
	e, err := zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderCRC(false),
		zstd.WithWindowSize(1<<20), zstd.WithLowerEncoderMem(true))
	if err != nil {
		panic(err) // the options are constants
	}
	return e
})

var zstdDecoder = sync.OnceValue(func() *zstd.Decoder {
	d, err := zstd.NewReader(nil, zstd.WithDecoderConcurrency(0), zstd.WithDecoderMaxMemory(MaxDecompressed),
		zstd.WithDecodeAllCapLimit(true))
	if err != nil {
		panic(err)
	}
	return d
})

// Compress replaces the body of m with its compressed form, if that is smaller.
func (m *Message) Compress(c Compression) error { return m.CompressInto(c, nil) }

// CompressInto is like Compress, but uses the capacity of buffer for the compressed body if that is enough.
func (m *Message) CompressInto(c Compression, buffer []byte) error {
	if m.Compression != None {
		return fmt.Errorf("%w: the body is compressed already", ErrMessage)
	}
	if len(m.Body) > MaxDecompressed {
		return tooLarge("body", len(m.Body), MaxDecompressed)
	}
	var out []byte
	switch c {
	case None:
		return nil
	case Zstd:
		out = zstdEncoder().EncodeAll(m.Body, slices.Grow(buffer[:0], len(m.Body)/2+64))
	case S2:
		out = s2.EncodeSnappy(buffer, m.Body) // few languages have a library for the extensions of S2
	default:
		return fmt.Errorf("%w: unknown compression %d", ErrMessage, c)
	}
	if len(out) < len(m.Body) {
		m.RawBytes, m.Compression, m.Body = uint32(len(m.Body)), c, out
	}
	return nil
}

// Decompress returns the original body of m. It fails unless the result has exactly RawBytes bytes, and RawBytes is at
// most MaxDecompressed. Neither a false RawBytes nor crafted data can make it produce more.
func (m *Message) Decompress() ([]byte, error) { return m.decompressInto(nil) }

// decompressInto is like Decompress, but uses the capacity of buffer for the original body if that is enough.
func (m *Message) decompressInto(buffer []byte) ([]byte, error) {
	if m.Compression == None {
		return m.Body, nil
	}
	if m.RawBytes > MaxDecompressed {
		return nil, tooLarge("decompressed body", int(m.RawBytes), MaxDecompressed)
	}
	var out []byte
	var err error
	switch m.Compression {
	case Zstd:
		// The capacity of the destination is a hard limit on the decoder's output. The decoder checks it after each
		// block of at most 128 KiB, by which time the buffer may have grown by a quarter.
		out, err = zstdDecoder().DecodeAll(m.Body, withCapacity(buffer, int(m.RawBytes)))
	case S2:
		var n int
		if n, err = s2.DecodedLen(m.Body); err == nil && n != int(m.RawBytes) {
			err = fmt.Errorf("the message declares %d bytes, but its s2 block declares %d", m.RawBytes, n)
		}
		if err == nil {
			out, err = s2.Decode(withCapacity(buffer, n), m.Body)
		}
	default:
		err = fmt.Errorf("unknown compression %d", m.Compression)
	}
	if err == nil && len(out) != int(m.RawBytes) {
		err = fmt.Errorf("the message declares %d bytes, but the body decompresses to %d", m.RawBytes, len(out))
	}
	if err != nil {
		return nil, fmt.Errorf("%w: compressed body: %w", ErrMessage, err)
	}
	return out, nil
}

// RawBytes returns the decompressed size of the body in a validated payload.
func RawBytes(payload []byte) int { return int(binary.LittleEndian.Uint32(payload[12:])) }

// AppendDecompressed appends the payload that the message in payload would have without compression. It fails as
// View.Parse and Message.Decompress do, and then returns dst unchanged.
func AppendDecompressed(dst, payload []byte) ([]byte, error) {
	var v View
	if err := v.Parse(payload); err != nil {
		return dst, err
	}
	if v.Compression == None {
		return append(dst, payload...), nil
	}
	if v.RawBytes > MaxBody {
		return dst, tooLarge("body", int(v.RawBytes), MaxBody)
	}
	head := payload[:len(payload)-len(v.Body)]
	out := append(slices.Grow(dst, len(head)+int(v.RawBytes)), head...)
	packed := Message{Compression: v.Compression, RawBytes: v.RawBytes, Body: v.Body}
	body, err := packed.decompressInto(out[len(out):])
	if err != nil {
		return dst, err
	}
	out[len(dst)] = byte(None)
	binary.LittleEndian.PutUint32(out[len(dst)+8:], v.RawBytes)
	return append(out, body...), nil // copies only if the decoder has moved to a buffer of its own
}

// withCapacity returns an empty slice with a capacity of exactly n, which lies in buffer if it fits.
func withCapacity(buffer []byte, n int) []byte {
	if buffer == nil || cap(buffer) < n {
		return make([]byte, 0, n)
	}
	return buffer[:0:n]
}
