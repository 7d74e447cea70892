// Package protocol defines the wire format between a client and a broker: frames, opcodes, statuses, limits, and the
// body of every request, answer and push. docs/reference/protocol.md describes the same format. Existing layouts and
// numbers never change; new fields need a new opcode or a new version.
//
// Encoders return no errors. They panic if a name or a receipt is too long for its length prefix, which Validate or
// CheckName would have reported. Decoders treat their input as untrusted, and check every length against the remaining
// bytes before they allocate.
//
// The package does no I/O, has no locks, and imports no other leasemq package.
package protocol

import (
	"encoding/binary"
	"errors"
	"fmt"
)

// HeaderBytes is the length of a frame header. Everything on a connection is a frame, which is a header followed by a
// body. All integers in headers and bodies are little endian.
//
//	 0  u16  magic: the bytes 'L' 'Q'
//	 2  u8   version: 1
//	 3  u8   opcode
//	 4  u16  flags: 1 ANSWER, 2 PUSH, 4 CREATE, 8 RESUME; the others are zero
//	 6  u16  status; zero in requests
//	 8  u64  request id; zero in pushes only
//	16  u32  length of the body
//	20  u32  zero
const HeaderBytes = 24

const (
	// Version is the version in every frame header, and the oldest protocol version that HELLO can choose.
	Version uint8 = 1
	// NewestVersion is the newest protocol version that HELLO can choose.
	NewestVersion uint8 = 3
	// BlocksVersion is the first version in which a SEND may have blocks, and a POP or PULL may ask for them.
	BlocksVersion uint8 = 3
)

const (
	magic         uint16 = 'L' | 'Q'<<8
	offsetBodyLen        = 16
	offsetZero           = 20
)

// MaxFrameBodyBytes is the longest body that a frame may have.
const MaxFrameBodyBytes = MaxFrameBytes - HeaderBytes

// Flags is the set of flags in a frame header.
type Flags uint16

const (
	FlagAnswer Flags = 1 << 0 // the frame is an answer from the broker
	FlagPush   Flags = 1 << 1 // the broker sends the frame without a request, with request id 0
	FlagCreate Flags = 1 << 2 // SEND and POP create a missing topic, and REGISTER a missing group
	FlagResume Flags = 1 << 3 // SEND: the client has read every THROTTLED of the connection; see FeatureResume

	flagsKnown = FlagAnswer | FlagPush | FlagCreate | FlagResume
)

// Header is the fixed part of a frame. If its Version is 0, Put and Append write the package's Version.
type Header struct {
	Version   uint8
	Opcode    Opcode
	Flags     Flags
	Status    Status
	RequestID uint64
	BodyLen   uint32
}

// ErrShort reports that fewer than HeaderBytes bytes are available. It is not a protocol error, because more may
// arrive.
var ErrShort = errors.New("protocol: fewer bytes than a frame header")

// Append appends the encoded header to dst.
func (h Header) Append(dst []byte) []byte {
	n := len(dst)
	dst = append(dst, make([]byte, HeaderBytes)...)
	h.Put(dst[n:])
	return dst
}

// Put writes h into b[:HeaderBytes].
func (h Header) Put(b []byte) {
	_ = b[HeaderBytes-1]
	if h.Version == 0 {
		h.Version = Version
	}
	binary.LittleEndian.PutUint16(b, magic)
	b[2], b[3] = h.Version, byte(h.Opcode)
	binary.LittleEndian.PutUint16(b[4:], uint16(h.Flags))
	binary.LittleEndian.PutUint16(b[6:], uint16(h.Status))
	binary.LittleEndian.PutUint64(b[8:], h.RequestID)
	binary.LittleEndian.PutUint32(b[offsetBodyLen:], h.BodyLen)
	binary.LittleEndian.PutUint32(b[offsetZero:], 0)
}

// ParseHeader reads the header at the start of b. It returns ErrShort if b has fewer than HeaderBytes bytes. Any other
// error is a *FrameError, after which the rest of the connection's data is meaningless. With such an error, it also
// returns the fields that it could read, for logging.
func ParseHeader(b []byte) (Header, error) {
	if len(b) < HeaderBytes {
		return Header{}, ErrShort
	}
	if m := binary.LittleEndian.Uint16(b); m != magic {
		return Header{}, &FrameError{BadFrame, fmt.Sprintf("the frame begins with %02x %02x, not with 'L' 'Q'", b[0], b[1])}
	}
	h := Header{
		Version:   b[2],
		Opcode:    Opcode(b[3]),
		Flags:     Flags(binary.LittleEndian.Uint16(b[4:])),
		Status:    Status(binary.LittleEndian.Uint16(b[6:])),
		RequestID: binary.LittleEndian.Uint64(b[8:]),
		BodyLen:   binary.LittleEndian.Uint32(b[offsetBodyLen:]),
	}
	switch {
	case h.Version != Version:
		return h, &FrameError{BadFrame, fmt.Sprintf("frame version %d, this side speaks %d", h.Version, Version)}
	case h.Flags&^flagsKnown != 0:
		return h, &FrameError{BadFrame, fmt.Sprintf("unknown flags %#04x", uint16(h.Flags&^flagsKnown))}
	case binary.LittleEndian.Uint32(b[offsetZero:]) != 0:
		return h, &FrameError{BadFrame, "the last four bytes of the header are not zero"}
	case h.BodyLen > MaxFrameBodyBytes:
		return h, &FrameError{FrameTooLarge, fmt.Sprintf("frame of %d bytes, limit %d", HeaderBytes+uint64(h.BodyLen), MaxFrameBytes)}
	}
	return h, nil
}

// CheckRequest returns a *FrameError if h, which ParseHeader has accepted, is not valid for a request. Only the broker
// sends answers, pushes and statuses, and an answer to request id 0 would look like a push. An unknown opcode is not a
// frame error; the broker answers it with UNSUPPORTED.
func (h Header) CheckRequest() error {
	switch {
	case h.Flags&(FlagAnswer|FlagPush) != 0:
		return &FrameError{BadFrame, "a request with the flag ANSWER or PUSH"}
	case h.Status != 0:
		return &FrameError{BadFrame, "a request with a status"}
	case h.RequestID == 0:
		return &FrameError{BadFrame, "a request with id 0"}
	}
	return nil
}

// StatusOf returns the status in the header of an encoded frame.
func StatusOf(frame []byte) Status { return Status(binary.LittleEndian.Uint16(frame[6:])) }

// BeginFrame appends h to dst, so that a frame can be built in place. The caller then appends the body, and calls
// EndFrame with the length that dst had before:
//
//	start := len(dst)
//	dst = protocol.BeginFrame(dst, header)
//	dst = body.Append(dst)
//	protocol.EndFrame(dst, start)
func BeginFrame(dst []byte, h Header) []byte { return h.Append(dst) }

// EndFrame sets the body length of the frame in dst[start:]. The caller must keep the frame within MaxFrameBytes.
func EndFrame(dst []byte, start int) {
	binary.LittleEndian.PutUint32(dst[start+offsetBodyLen:], uint32(len(dst)-start-HeaderBytes))
}
