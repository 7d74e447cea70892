// Package codec defines the byte layouts of what leasemq stores: log records, the messages inside them, the records
// that change the state, and the rows of snapshots. All integers are little endian. The layouts and the numbers of
// types never change, and decoders check every length before they use it.
//
// The package imports no other leasemq package. It has no locks, and its functions are safe for concurrent use on
// different values.
//
// # Record
//
// A record consists of a 64-byte header, the fields that the broker assigns under the journal lock, and a payload that
// was encoded earlier. The length of the assigned fields depends only on the record type. A record starts at a multiple
// of 8 and is padded with up to 7 zero bytes. POP and PEEK answers carry records as the log stores them, so this layout
// is part of both the on-disk format and the wire format:
//
//	 0  u32  length of the header, the assigned fields and the payload, without the padding
//	 4  u32  CRC-32C of the payload, then the assigned fields, then the header with this field set to zero
//	 8  u16  type
//	10  u16  flags: zero
//	12  u32  epoch in which the record was written
//	16  u64  the record's own position in the log
//	24  u64  lease clock, in ms
//	32  u64  delay clock, in ms since 1970 (Header.WallMs)
//	40  u64  promise: the log below this position was durable when the record was appended
//	48  u64  in an ENTRY, the Raft term; otherwise zero
//	56  u64  in a copy, the delay clock when the message was first stored; otherwise zero
//	64       assigned fields, then payload
//
// The checksum starts with the payload, so that the broker can compute that part before it takes the journal lock. It
// covers the position and the epoch, so a stale record in a reused file and a misdirected write are both detected.
package codec

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
)

// HeaderBytes is the length of a record header.
const HeaderBytes = 64

// Align is the alignment of record positions.
const Align = 8

// Type identifies the kind of a record. The numbers are part of the on-disk format and are never reused.
type Type uint16

const (
	TypeEpoch        Type = 1  // the broker has started; the first record of an epoch
	TypeSegmentEnd   Type = 2  // the log continues in the next segment
	TypeCleanStop    Type = 3  // a graceful shutdown; counts only if it is the last record
	TypeClock        Type = 4  // carries only the clocks in its header
	TypeMessage      Type = 16 // a message
	TypeCopy         Type = 17 // a message that retention copied forward; it keeps its id and its offset
	TypeDelayed      Type = 18 // a delayed message, or a copy of one
	TypeTopic        Type = 32 // creates, changes, purges or deletes a topic
	TypeGroup        Type = 33 // creates, changes or deletes a group
	TypeSubscribe    Type = 34 // subscribes a group to a topic
	TypeRetain       Type = 35 // removes old messages
	TypeGrant        Type = 48 // leases messages and advances cursors
	TypeSettle       Type = 49 // acks messages
	TypeChange       Type = 50 // renews or releases leases
	TypeExpire       Type = 51 // ends leases that have expired
	TypeUnreadable   Type = 52 // ends the lease on a damaged message, without counting an attempt
	TypeSessionStart Type = 64
	TypeSessionEnd   Type = 65
	TypeFire         Type = 80 // makes delayed messages visible
	TypeRecall       Type = 81 // withdraws a delayed message
)

// TypeWallClock relates the machine's clocks to the delay clock in record headers. It exists since format version 2.
const TypeWallClock Type = 36

// TypeForget drops producer sequence numbers before they expire, to free memory. It needs format version 2.
const TypeForget Type = 96

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Checksum returns the CRC-32C crc updated with the bytes of b. A new checksum starts at 0.
func Checksum(crc uint32, b []byte) uint32 { return crc32.Update(crc, castagnoli, b) }

// Header is the fixed part of a record. The package comment describes its fields.
type Header struct {
	Length   uint32
	CRC      uint32
	Type     Type
	Flags    uint16
	Epoch    uint32
	Position uint64
	LeaseMs  int64
	WallMs   int64
	Synced   uint64
	Term     uint64
	BornMs   int64 // in a COPY, a BLOCK_COPY or a copied DELAYED record, the WallMs of the original; otherwise zero
}

// Born returns the time on the delay clock, in ms since 1970, at which the message in a MESSAGE, COPY or DELAYED record
// was first stored. For an old copy without BornMs, it returns the time of the copy.
func (h *Header) Born() int64 {
	if (h.Type == TypeCopy || h.Type == TypeDelayed || h.Type == TypeBlockCopy) && h.BornMs != 0 {
		return h.BornMs
	}
	return h.WallMs
}

// Put writes h into b[:HeaderBytes].
func (h *Header) Put(b []byte) {
	_ = b[HeaderBytes-1]
	binary.LittleEndian.PutUint32(b[0:], h.Length)
	binary.LittleEndian.PutUint32(b[4:], h.CRC)
	binary.LittleEndian.PutUint16(b[8:], uint16(h.Type))
	binary.LittleEndian.PutUint16(b[10:], h.Flags)
	binary.LittleEndian.PutUint32(b[12:], h.Epoch)
	binary.LittleEndian.PutUint64(b[16:], h.Position)
	binary.LittleEndian.PutUint64(b[24:], uint64(h.LeaseMs))
	binary.LittleEndian.PutUint64(b[32:], uint64(h.WallMs))
	binary.LittleEndian.PutUint64(b[40:], h.Synced)
	binary.LittleEndian.PutUint64(b[48:], h.Term)
	binary.LittleEndian.PutUint64(b[56:], uint64(h.BornMs))
}

// ParseHeader reads a header without checking it.
func ParseHeader(b []byte) (h Header) {
	_ = b[HeaderBytes-1]
	h.Length = binary.LittleEndian.Uint32(b[0:])
	h.CRC = binary.LittleEndian.Uint32(b[4:])
	h.Type = Type(binary.LittleEndian.Uint16(b[8:]))
	h.Flags = binary.LittleEndian.Uint16(b[10:])
	h.Epoch = binary.LittleEndian.Uint32(b[12:])
	h.Position = binary.LittleEndian.Uint64(b[16:])
	h.LeaseMs = int64(binary.LittleEndian.Uint64(b[24:]))
	h.WallMs = int64(binary.LittleEndian.Uint64(b[32:]))
	h.Synced = binary.LittleEndian.Uint64(b[40:])
	h.Term = binary.LittleEndian.Uint64(b[48:])
	h.BornMs = int64(binary.LittleEndian.Uint64(b[56:]))
	return h
}

// Padded returns n rounded up to a multiple of Align.
func Padded(n int) int { return (n + Align - 1) &^ (Align - 1) }

// crcFieldShares holds what each value of each byte of the CRC field contributes to a checksum that ends with the header.
// A CRC is linear, so removing those shares gives the checksum of the header with a zero in that field. That is faster
// than summing the header in three pieces.
var crcFieldShares = func() (shares [4][256]uint32) {
	for i := range shares {
		var header [HeaderBytes]byte
		zero := Checksum(0, header[:])
		for v := range shares[i] {
			header[4+i] = byte(v)
			shares[i][v] = Checksum(0, header[:]) ^ zero
		}
	}
	return shares
}()

// ErrNoRecord reports that the bytes are not a complete, valid record.
var ErrNoRecord = errors.New("codec: not a record")

// AssignedBytes returns the length of the assigned fields of a record of type t.
func (t Type) AssignedBytes() int {
	switch t {
	case TypeMessage, TypeCopy, TypeBlock, TypeBlockCopy:
		return MessageAssignedBytes
	case TypeDelayed:
		return DelayedAssignedBytes
	default:
		return 0
	}
}

// Seal sets the length and the checksum in h, and writes h to the start of b. b is the whole record, and must already
// contain the assigned fields and the payload. payloadCRC is Checksum(0, payload).
func Seal(b []byte, h *Header, assigned int, payloadCRC uint32) {
	h.Length = uint32(len(b))
	h.CRC = 0
	h.Put(b)
	crc := Checksum(payloadCRC, b[HeaderBytes:HeaderBytes+assigned])
	h.CRC = Checksum(crc, b[:HeaderBytes])
	binary.LittleEndian.PutUint32(b[4:], h.CRC)
}

// ReadRecord checks the record at the start of b and returns its header, assigned fields and payload,
// which point into b. The error wraps ErrNoRecord and says what is wrong.
func ReadRecord(b []byte) (h Header, assigned, payload []byte, err error) {
	if len(b) >= HeaderBytes {
		h = ParseHeader(b)
	}
	assigned, payload, err = CheckRecord(b)
	return h, assigned, payload, err
}

// CheckRecord is like ReadRecord, but does not parse the header.
func CheckRecord(b []byte) (assigned, payload []byte, err error) {
	if len(b) < HeaderBytes {
		return nil, nil, fmt.Errorf("%w: %d bytes are too few for a header", ErrNoRecord, len(b))
	}
	length, stored := binary.LittleEndian.Uint32(b), binary.LittleEndian.Uint32(b[4:])
	n := Type(binary.LittleEndian.Uint16(b[8:])).AssignedBytes()
	if int64(length) < int64(HeaderBytes+n) || int64(length) > int64(len(b)) {
		return nil, nil, fmt.Errorf("%w: invalid length %d with %d bytes available", ErrNoRecord, length, len(b))
	}
	assigned = b[HeaderBytes : HeaderBytes+n]
	payload = b[HeaderBytes+n : length]
	crc := Checksum(Checksum(Checksum(0, payload), assigned), b[:HeaderBytes])
	crc ^= crcFieldShares[0][b[4]] ^ crcFieldShares[1][b[5]] ^ crcFieldShares[2][b[6]] ^ crcFieldShares[3][b[7]]
	if crc != stored {
		return nil, nil, fmt.Errorf("%w: checksum %08x, stored %08x", ErrNoRecord, crc, stored)
	}
	return assigned, payload, nil
}
