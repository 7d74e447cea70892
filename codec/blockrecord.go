package codec

import (
	"encoding/binary"
	"fmt"
)

// A BLOCK record stores a block of new messages, and a BLOCK_COPY record a block of messages that retention has copied
// forward. Both exist since format version 16. Their assigned fields are those of a MESSAGE record for the first
// member, with a tag hash of 0. The payload is the block, followed by its breaks.
//
// By default a member follows the one before it: it has the same queue, epoch and time, the next offset, and a serial
// that is higher by the length of a row. Each member for which that is not so has a break:
//
//	u8       index of the member
//	uvarint  its queue
//	varint   its offset, minus the default
//	varint   the epoch of its id, minus the default
//	varint   the serial of its id, minus the default
//	varint   the time at which it was first stored, minus the default
//
// The id of a new member names the position of its row in the log.
const (
	TypeBlock     Type = 19
	TypeBlockCopy Type = 20

	// BlocksFormat is the first format version that has blocks.
	BlocksFormat = 16

	firstRowAt = HeaderBytes + MessageAssignedBytes + blockFixedBytes

	// MaxBreakBytes is the length of the longest break.
	MaxBreakBytes = 1 + binary.MaxVarintLen16 + binary.MaxVarintLen32 + 3*binary.MaxVarintLen64
	// MaxBlockRecordBytes is the length of the longest record of a block.
	MaxBlockRecordBytes = firstRowAt + MaxBlockMembers*(MemberRowBytes+MaxBreakBytes) + MaxBlockBytes
)

// IsBlock reports whether t is TypeBlock or TypeBlockCopy.
func (t Type) IsBlock() bool { return t == TypeBlock || t == TypeBlockCopy }

// MemberRowAt returns the offset of a member's row in the record of its block. The first byte of a row is that index,
// so a row leads to its record.
func MemberRowAt(index int) int { return firstRowAt + index*MemberRowBytes }

// MemberPlace holds what the broker has assigned to a member of a block.
type MemberPlace struct {
	Queue  uint16
	Offset uint64
	ID     MessageID
	BornMs int64 // see Header.Born
}

// next returns the default place of the following member.
func (p MemberPlace) next() MemberPlace {
	p.Offset++
	le.PutUint64(p.ID[8:], le.Uint64(p.ID[8:])+MemberRowBytes)
	return p
}

// AppendBreaks appends the breaks for the places of a block's members.
func AppendBreaks(dst []byte, places []MemberPlace) []byte {
	for i := 1; i < len(places); i++ {
		p, usual := &places[i], places[i-1].next()
		if *p == usual {
			continue
		}
		epoch, serial := p.ID.Parts()
		usualEpoch, usualSerial := usual.ID.Parts()
		dst = binary.AppendUvarint(append(dst, byte(i)), uint64(p.Queue))
		dst = binary.AppendVarint(dst, int64(p.Offset-usual.Offset))
		dst = binary.AppendVarint(dst, int64(int32(epoch-usualEpoch)))
		dst = binary.AppendVarint(dst, int64(serial-usualSerial))
		dst = binary.AppendVarint(dst, p.BornMs-usual.BornMs)
	}
	return dst
}

// BlockRecord is a parsed BLOCK or BLOCK_COPY record. It points into the record.
type BlockRecord struct {
	Block
	Header Header
	Topic  uint32
	places [MaxBlockMembers]MemberPlace
}

// Read verifies and parses a whole record. The error wraps ErrNoRecord.
func (r *BlockRecord) Read(record []byte) error {
	h, assigned, payload, err := ReadRecord(record)
	if err != nil {
		return err
	}
	return r.Parse(&h, assigned, payload)
}

// Parse parses the parts of a record, without verifying its checksum. The error wraps ErrNoRecord.
func (r *BlockRecord) Parse(h *Header, assigned, payload []byte) error {
	if !h.Type.IsBlock() || int64(h.Length) > MaxBlockRecordBytes {
		return fmt.Errorf("%w: type %d and length %d are not those of a block", ErrNoRecord, h.Type, h.Length)
	}
	breaks, err := r.Block.Parse(payload)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrNoRecord, err)
	}
	first := ParseMessagePlace(assigned)
	r.Header, r.Topic = *h, first.Topic
	r.places[0] = MemberPlace{Queue: first.Queue, Offset: first.Offset, ID: first.ID, BornMs: h.Born()}
	ok := true
	for i := 1; i < r.Len() && ok; i++ {
		r.places[i] = r.places[i-1].next()
		if len(breaks) > 0 && int(breaks[0]) == i {
			breaks, ok = r.places[i].applyBreak(breaks[1:])
		}
	}
	if !ok || len(breaks) > 0 {
		return fmt.Errorf("%w: a block has an invalid break", ErrNoRecord)
	}
	return nil
}

// applyBreak changes a default place by the break at the start of b, whose index was already read.
func (p *MemberPlace) applyBreak(b []byte) (rest []byte, ok bool) {
	queue, n := binary.Uvarint(b)
	if n <= 0 || queue != uint64(uint16(queue)) {
		return nil, false
	}
	var differences [4]int64
	for i := range differences {
		b = b[n:]
		if differences[i], n = binary.Varint(b); n <= 0 {
			return nil, false
		}
	}
	epoch, serial := p.ID.Parts()
	p.Queue, p.Offset, p.BornMs = uint16(queue), p.Offset+uint64(differences[0]), p.BornMs+differences[3]
	p.ID = NewMessageID(epoch+uint32(differences[1]), serial+uint64(differences[2]))
	return b[n:], true
}

// Member returns the place of member i.
func (r *BlockRecord) Member(i int) *MemberPlace { return &r.places[i] }

// Place returns the assigned fields that member i would have in a record of its own.
func (r *BlockRecord) Place(i int) MessagePlace {
	p := &r.places[i]
	return MessagePlace{Topic: r.Topic, Queue: p.Queue, Offset: p.Offset, TagHash: TagHash(r.Tag(i)), ID: p.ID}
}

// Position returns the log position of the row of member i.
func (r *BlockRecord) Position(i int) uint64 { return r.Header.Position + uint64(MemberRowAt(i)) }

// RecordBytes returns the length of what AppendRecord appends for member i.
func (b *Block) RecordBytes(i int) int { return HeaderBytes + MessageAssignedBytes + b.PayloadBytes(i) }

// ShareBytes returns the part of a record of recordBytes, with its padding, that member i accounts for. That is its
// head, a part of the stored bodies that is proportional to its own, and an equal part of the rest. It rounds up.
func (b *Block) ShareBytes(i, recordBytes int) int {
	rest := Padded(recordBytes) - len(b.heads) - len(b.storedBodies)
	return b.row(i).headBytes() + divideUp(len(b.storedBodies)*b.BodyBytes(i), max(b.allBodyBytes(), 1)) + divideUp(rest, b.Len())
}

func divideUp(a, b int) int { return (a + b - 1) / b }

// AppendRecord appends member i as a MESSAGE or COPY record, without padding. Its position is that of the member's row.
func (r *BlockRecord) AppendRecord(dst []byte, i int, bodies *Bodies) []byte {
	at := len(dst)
	dst = r.AppendPayload(append(dst, make([]byte, HeaderBytes+MessageAssignedBytes)...), i, bodies)
	r.seal(dst[at:], i)
	return dst
}

// AppendRecordWithoutBody is like AppendRecord, but gives the message an empty body.
func (r *BlockRecord) AppendRecordWithoutBody(dst []byte, i int) []byte {
	at := len(dst)
	dst = r.AppendWithoutBody(append(dst, make([]byte, HeaderBytes+MessageAssignedBytes)...), i)
	r.seal(dst[at:], i)
	return dst
}

// seal completes the record of member i, which has its payload.
func (r *BlockRecord) seal(record []byte, i int) {
	h, place := r.Header, r.Place(i)
	h.Type, h.Position = TypeMessage, r.Position(i)
	if r.Header.Type == TypeBlockCopy {
		h.Type, h.BornMs = TypeCopy, r.places[i].BornMs
	}
	place.Put(record[HeaderBytes:])
	Seal(record, &h, MessageAssignedBytes, Checksum(0, record[HeaderBytes+MessageAssignedBytes:]))
}

// RowMemberCopy is a MemberCopyRow. It exists since format version 16.
const RowMemberCopy RowKind = 152

// MemberCopyRow is a CopyRow for a copy that is a member of a block.
//
//wire:record Flags CopyRow
type MemberCopyRow struct {
	CopyRow
	Flags uint32 // of its index entry
}
