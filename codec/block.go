package codec

import (
	"fmt"
	"slices"
)

// A block holds several small messages, its members, whose bodies are compressed together. A sender packs it, the
// broker stores it unchanged in one record (blockrecord.go), and a pop that leases all members gets that record. The
// layout is part of the on-disk and wire formats:
//
//	 0  u8   0x80, which no message begins with
//	 1  u8   compression of the bodies
//	 2  u8   number of members
//	 3  u8   zero
//	 4  u32  length of the bodies as stored
//	 8  u64  producer id, or 0
//	16  u64  sequence of the first member; each further member has the next one
//	24       a row for each member:
//	           0  u8   its index
//	           1  u8   length of the tag
//	           2  u8   length of the key
//	           3  u8   length of the order key
//	           4  u16  length of the properties
//	           6  u16  length of the decompressed body
//	         the head of each member: its tag, key, order key and properties, as in a message
//	         the bodies, joined and then compressed
//
// All but the bodies can be read without decompressing anything. A member has no delay and no unique key.
const (
	blockMark       = 0x80
	blockFixedBytes = 24
	// MemberRowBytes is the length of a member's row.
	MemberRowBytes = 8

	// MaxBlockMembers limits the members of a block, and MaxBlockBytes the sum of their heads and decompressed bodies.
	MaxBlockMembers = 128
	MaxBlockBytes   = 48 << 10

	producerBytes = 16 // of the producer id and the sequence in a message
)

// IsBlock reports whether an entry of a SEND is a block, and not a single message.
func IsBlock(entry []byte) bool { return len(entry) > 0 && entry[0] == blockMark }

// NumberBlock writes a producer id and the sequence of the first member into a valid block. It returns the number of
// members.
func NumberBlock(block []byte, producer, first uint64) (members int) {
	le.PutUint64(block[8:], producer)
	le.PutUint64(block[16:], first)
	return int(block[2])
}

// memberRow is the row of a member.
type memberRow []byte

func (r memberRow) keysBytes() int { return int(r[1]) + int(r[2]) + int(r[3]) }
func (r memberRow) headBytes() int { return r.keysBytes() + int(le.Uint16(r[4:])) }
func (r memberRow) bodyBytes() int { return int(le.Uint16(r[6:])) }

// Block is a parsed block whose lengths have been checked. It points into the bytes that it was parsed from.
type Block struct {
	Compression Compression
	ProducerID  uint64
	Sequence    uint64
	// Packed is the whole block.
	Packed []byte

	rows, heads, storedBodies []byte
	// starts has the offsets of each member's head and body. One further element has their total lengths.
	starts [MaxBlockMembers + 1]struct{ head, body uint16 }
}

func invalidBlock(format string, args ...any) error {
	return fmt.Errorf("%w: a block %s", ErrMessage, fmt.Sprintf(format, args...))
}

// Parse validates the block at the start of data, makes b refer to it, and returns the bytes that follow it. It
// decompresses nothing, and does not allocate unless it fails. The error wraps ErrMessage.
func (b *Block) Parse(data []byte) (rest []byte, err error) {
	if len(data) < blockFixedBytes || data[0] != blockMark || data[3] != 0 || Compression(data[1]) > S2 {
		return nil, invalidBlock("of %d bytes has no valid header", len(data))
	}
	members, storedBytes := int(data[2]), le.Uint32(data[4:])
	b.Compression, b.ProducerID, b.Sequence = Compression(data[1]), le.Uint64(data[8:]), le.Uint64(data[16:])
	switch {
	case members == 0 || members > MaxBlockMembers:
		return nil, invalidBlock("has %d members, but must have 1 to %d", members, MaxBlockMembers)
	case len(data) < blockFixedBytes+members*MemberRowBytes:
		return nil, invalidBlock("ends within its rows")
	case b.Sequence+uint64(members-1) < b.Sequence:
		return nil, invalidBlock("has sequence numbers that overflow")
	}
	b.rows, rest = data[blockFixedBytes:][:members*MemberRowBytes], data[blockFixedBytes+members*MemberRowBytes:]
	headBytes, bodyBytes := 0, 0
	for i := range members {
		row := b.row(i)
		headBytes, bodyBytes = headBytes+row.headBytes(), bodyBytes+row.bodyBytes()
		if int(row[0]) != i {
			return nil, invalidBlock("has the index %d in row %d", row[0], i)
		}
		if headBytes+bodyBytes > MaxBlockBytes {
			return nil, invalidBlock("expands to more than %d bytes", MaxBlockBytes)
		}
		b.starts[i+1].head, b.starts[i+1].body = uint16(headBytes), uint16(bodyBytes)
	}
	if storedBytes > uint32(bodyBytes) || b.Compression == None && int(storedBytes) != bodyBytes {
		return nil, invalidBlock("stores %d bytes for bodies of %d", storedBytes, bodyBytes)
	}
	if len(rest) < headBytes+int(storedBytes) {
		return nil, invalidBlock("has %d bytes after its rows, but its lengths add up to %d", len(rest), headBytes+int(storedBytes))
	}
	b.heads, b.storedBodies, rest = rest[:headBytes], rest[headBytes:][:storedBytes], rest[headBytes+int(storedBytes):]
	b.Packed = data[:len(data)-len(rest)]
	return rest, b.checkProperties()
}

func (b *Block) checkProperties() error {
	for i := range b.Len() {
		if !b.HasProperties(i) {
			continue
		}
		v := View{properties: b.head(i)[b.row(i).keysBytes():]}
		if len(v.properties) > MaxPropertyBytes {
			return tooLarge("properties", len(v.properties), MaxPropertyBytes)
		}
		if err := v.checkProperties(); err != nil {
			return err
		}
	}
	return nil
}

// CheckCompressed is View.CheckCompressed for the bodies of a block.
func (b *Block) CheckCompressed() error {
	v := View{Compression: b.Compression, RawBytes: uint32(b.allBodyBytes()), Body: b.storedBodies}
	return v.CheckCompressed()
}

// Len returns the number of members.
func (b *Block) Len() int { return len(b.rows) / MemberRowBytes }

func (b *Block) row(i int) memberRow { return b.rows[i*MemberRowBytes:][:MemberRowBytes] }
func (b *Block) head(i int) []byte   { return b.heads[b.starts[i].head:b.starts[i+1].head] }
func (b *Block) allBodyBytes() int   { return int(b.starts[b.Len()].body) }

// Tag returns the tag of member i.
func (b *Block) Tag(i int) []byte { return b.head(i)[:b.row(i)[1]] }

// OrderKey returns the order key of member i.
func (b *Block) OrderKey(i int) []byte {
	row := b.row(i)
	return b.head(i)[int(row[1])+int(row[2]):][:row[3]]
}

// HasProperties reports whether member i has any property.
func (b *Block) HasProperties(i int) bool { return le.Uint16(b.row(i)[4:]) != 0 }

// BodyBytes returns the length of the decompressed body of member i.
func (b *Block) BodyBytes(i int) int { return b.row(i).bodyBytes() }

// PayloadBytes returns the length of what AppendPayload appends for member i.
func (b *Block) PayloadBytes(i int) int {
	row := b.row(i)
	n := messageFixedBytes + row.headBytes() + row.bodyBytes()
	if b.ProducerID != 0 {
		n += producerBytes
	}
	return n
}

// Bodies holds the decompressed bodies of a block. Its memory is reused for the next block.
type Bodies struct {
	joined      []byte
	buffer      []byte
	undecodable bool
}

// Decompress replaces the contents of to with the bodies of b, and returns the error of Message.Decompress. to is
// usable after an error too; see AppendPayload. If the bodies are not compressed, to points into the block.
func (b *Block) Decompress(to *Bodies) (err error) {
	stored := Message{Compression: b.Compression, RawBytes: uint32(b.allBodyBytes()), Body: b.storedBodies}
	if b.Compression != None {
		to.buffer = slices.Grow(to.buffer[:0], b.allBodyBytes())
	}
	to.joined, err = stored.decompressInto(to.buffer)
	to.undecodable = err != nil
	return err
}

// Reset drops the reference to the block, and keeps the memory for the next one.
func (bodies *Bodies) Reset() { bodies.joined = nil }

// MemoryBytes returns how much memory the bodies keep.
func (bodies *Bodies) MemoryBytes() int { return cap(bodies.buffer) }

// AppendPayload appends member i as the payload of a single, uncompressed message. If the bodies could not be
// decompressed, the message has a body of the same length that cannot be decompressed either. Every reader thus treats
// it as it treats such a single message, and none sees the bytes of another member.
func (b *Block) AppendPayload(dst []byte, i int, bodies *Bodies) []byte {
	at, n := len(dst), b.BodyBytes(i)
	dst = b.appendHead(dst, i, n)
	if !bodies.undecodable {
		return append(dst, bodies.joined[b.starts[i].body:][:n]...)
	}
	if n > 0 {
		dst[at] = byte(S2) // the zeros declare a length of 0
	}
	return append(dst, make([]byte, n)...)
}

// AppendWithoutBody appends the payload that member i would have with an empty body.
func (b *Block) AppendWithoutBody(dst []byte, i int) []byte { return b.appendHead(dst, i, 0) }

// appendHead appends the part of a member's payload that precedes a body of the given length.
func (b *Block) appendHead(dst []byte, i, bodyBytes int) []byte {
	row, flags := b.row(i), byte(0)
	if b.ProducerID != 0 {
		flags = flagProducer
	}
	dst = append(dst, byte(None), flags, row[1], row[2], row[3], 0, row[4], row[5])
	dst = le.AppendUint32(le.AppendUint32(dst, uint32(bodyBytes)), uint32(bodyBytes))
	if b.ProducerID != 0 {
		dst = le.AppendUint64(le.AppendUint64(dst, b.ProducerID), b.Sequence+uint64(i))
	}
	return append(dst, b.head(i)...)
}
