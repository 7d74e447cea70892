package codec

import (
	"fmt"

	"github.com/klauspost/compress/s2"
	"github.com/klauspost/compress/zstd"
)

// MaxWindow is the largest window, in bytes, that a zstd frame in a body may declare. Consumers allow no more memory
// for it.
const MaxWindow = MaxDecompressed

// CheckCompressed returns an error if the frame headers of the body show that no consumer could decompress it. It
// decompresses nothing. The broker checks only incoming messages, and delivers stored ones as they are.
func (v *View) CheckCompressed() error {
	switch v.Compression {
	case Zstd:
		return checkFrames(v.Body, uint64(v.RawBytes))
	case S2:
		if n, err := s2.DecodedLen(v.Body); err != nil || n != int(v.RawBytes) {
			return fmt.Errorf("%w: the message declares %d bytes, but its s2 block declares %d (%v)", ErrMessage, v.RawBytes, n, err)
		}
	}
	return nil
}

// checkFrames checks the frames of a zstd body (RFC 8878, section 3.1) whose declared decompressed size is raw.
func checkFrames(body []byte, raw uint64) error {
	content, known := uint64(0), true
	for len(body) > 0 {
		var h zstd.Header
		if err := h.Decode(body); err != nil {
			return fmt.Errorf("%w: zstd frame: %w", ErrMessage, err)
		}
		if h.WindowSize > MaxWindow {
			return fmt.Errorf("%w: %w: a zstd window of %d bytes, limit %d", ErrMessage, ErrTooLarge, h.WindowSize, MaxWindow)
		}
		content += min(h.FrameContentSize, MaxDecompressed+1) // the sum must not wrap around
		known = known && (h.HasFCS || h.Skippable)
		end, ok := frameEnd(body, &h)
		if !ok {
			return fmt.Errorf("%w: the body ends within a zstd frame", ErrMessage)
		}
		body = body[end:]
	}
	if known && content != raw {
		return fmt.Errorf("%w: the message declares %d bytes, but its zstd frames declare %d", ErrMessage, raw, content)
	}
	return nil
}

// frameEnd returns the length of the frame at the start of body. ok is false if the frame is truncated.
func frameEnd(body []byte, h *zstd.Header) (end int, ok bool) {
	const headBytes, runBlock, sumBytes = 3, 1, 4
	end = h.HeaderSize
	if h.Skippable {
		return end + int(h.SkippableSize), uint64(h.SkippableSize) <= uint64(len(body)-end)
	}
	for last := false; !last; {
		if len(body)-end < headBytes {
			return 0, false
		}
		head := int(body[end]) | int(body[end+1])<<8 | int(body[end+2])<<16
		last = head&1 != 0
		size := head >> 3
		if head>>1&3 == runBlock { // one byte, repeated size times
			size = 1
		}
		end += headBytes + size
	}
	if h.HasCheckSum {
		end += sumBytes
	}
	return end, end <= len(body)
}
