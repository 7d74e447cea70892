// Package rawrecord reads single fields of a log record in place. Pops use it for each message, because building a
// codec.Header and a codec.MessagePlace would cost more than verifying the record. Package codec defines the layout.
package rawrecord

import (
	"encoding/binary"

	"github.com/leasemq/leasemq/codec"
)

// Record begins with a whole header. Topic, Queue, Offset and ID also need the assigned fields of a MESSAGE or a COPY.
type Record []byte

// Length, Type and Position return the fields of codec.Header that have these names.
func (r Record) Length() uint32   { return binary.LittleEndian.Uint32(r) }
func (r Record) Type() codec.Type { return codec.Type(binary.LittleEndian.Uint16(r[8:])) }
func (r Record) Position() uint64 { return binary.LittleEndian.Uint64(r[16:]) }

// Born returns what codec.Header.Born does.
func (r Record) Born() int64 {
	h := codec.Header{Type: r.Type(), WallMs: int64(binary.LittleEndian.Uint64(r[32:])), BornMs: int64(binary.LittleEndian.Uint64(r[56:]))}
	return h.Born()
}

// Topic, Queue, Offset and ID return the fields of codec.MessagePlace that have these names.
func (r Record) Topic() uint32        { return binary.LittleEndian.Uint32(r[64:]) }
func (r Record) Queue() uint16        { return binary.LittleEndian.Uint16(r[68:]) }
func (r Record) Offset() uint64       { return binary.LittleEndian.Uint64(r[72:]) }
func (r Record) ID() *codec.MessageID { return (*codec.MessageID)(r[88:]) }

// HasProperties reports whether the validated payload of a message has any property.
func HasProperties(payload []byte) bool { return binary.LittleEndian.Uint16(payload[6:]) != 0 }
