package codec

import "encoding/binary"

// RawRecord reads single fields of a log record in place. Pops use it for each message, because building a Header and a
// MessagePlace would cost more than verifying the record.
//
// It begins with a whole header. Topic, Queue, Offset and ID also need the assigned fields of a MESSAGE or a COPY.
type RawRecord []byte

// Length, Type and Position return the fields of Header that have these names.
func (r RawRecord) Length() uint32   { return binary.LittleEndian.Uint32(r) }
func (r RawRecord) Type() Type       { return Type(binary.LittleEndian.Uint16(r[8:])) }
func (r RawRecord) Position() uint64 { return binary.LittleEndian.Uint64(r[16:]) }

// Born returns what Header.Born does.
func (r RawRecord) Born() int64 {
	h := Header{Type: r.Type(), WallMs: int64(binary.LittleEndian.Uint64(r[32:])), BornMs: int64(binary.LittleEndian.Uint64(r[56:]))}
	return h.Born()
}

// Topic, Queue, Offset and ID return the fields of MessagePlace that have these names.
func (r RawRecord) Topic() uint32  { return binary.LittleEndian.Uint32(r[64:]) }
func (r RawRecord) Queue() uint16  { return binary.LittleEndian.Uint16(r[68:]) }
func (r RawRecord) Offset() uint64 { return binary.LittleEndian.Uint64(r[72:]) }
func (r RawRecord) ID() *MessageID { return (*MessageID)(r[88:]) }

// HasProperties reports whether the validated payload of a message has any property.
func HasProperties(payload []byte) bool { return binary.LittleEndian.Uint16(payload[6:]) != 0 }
