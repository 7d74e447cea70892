package grpcapi

import (
	"encoding/base64"
	"encoding/binary"
	"hash/crc32"

	"github.com/leasemq/leasemq/internal/gateway/wire"
)

// handle is the content of a receipt handle. Its text is the base64url form of
//
//	version (1 byte), push (1), ordinal (4), length of the receipt (1), receipt, consumer id, CRC-32 of all that (4)
//
// The broker has signed the receipt and checks that it belongs to the session. The checksum only detects damage.
type handle struct {
	push     bool   // of a push consumer, which changes a lease to report a failure
	ordinal  uint32 // of the next change of the lease
	receipt  []byte
	consumer string // whose session holds the lease
}

const (
	handleVersion   = 1
	handleHeadBytes = 7
	maxHandleChars  = 1024
)

var (
	handleEncoding = base64.RawURLEncoding.Strict()
	errBadHandle   = refuse(wire.Code_BAD_HANDLE, "the receipt handle is damaged or was not issued by leasemq")
)

func (h handle) String() string {
	b := []byte{handleVersion, 0}
	if h.push {
		b[1] = 1
	}
	b = binary.LittleEndian.AppendUint32(b, h.ordinal)
	b = append(append(append(b, byte(len(h.receipt))), h.receipt...), h.consumer...)
	return handleEncoding.EncodeToString(binary.LittleEndian.AppendUint32(b, crc32.ChecksumIEEE(b)))
}

func parseHandle(text string) (handle, error) {
	if len(text) > maxHandleChars {
		return handle{}, errBadHandle
	}
	b, err := handleEncoding.DecodeString(text)
	if err != nil || len(b) < handleHeadBytes+crc32.Size {
		return handle{}, errBadHandle
	}
	b, sum := b[:len(b)-crc32.Size], binary.LittleEndian.Uint32(b[len(b)-crc32.Size:])
	end := handleHeadBytes + int(b[handleHeadBytes-1])
	if sum != crc32.ChecksumIEEE(b) || b[0] != handleVersion || end == handleHeadBytes || end >= len(b) {
		return handle{}, errBadHandle
	}
	return handle{b[1] == 1, binary.LittleEndian.Uint32(b[2:]), b[handleHeadBytes:end], string(b[end:])}, nil
}
