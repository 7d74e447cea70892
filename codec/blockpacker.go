package codec

import "encoding/binary"

const (
	// MaxMemberBodyBytes is the size of the largest body that is packed. A larger one compresses well enough alone.
	MaxMemberBodyBytes = 4 << 10
	// maxMemberHeadBytes is the size of the largest head that is packed.
	maxMemberHeadBytes = 4 << 10
	// fullBlockBytes is the size from which a block takes no further member. A larger block compresses hardly better, and
	// makes the read of one member slower.
	fullBlockBytes = 32 << 10
	// fullOrderedBlockBytes replaces fullBlockBytes for a message with an order key. Ordered and fair groups take such
	// messages from all over a backlog, and may expand a block for each.
	fullOrderedBlockBytes = 16 << 10
)

const _ = uint(MaxBlockBytes - fullBlockBytes - MaxMemberBodyBytes - maxMemberHeadBytes)

// IsPackable reports whether a sender should put the message into a block.
func (v *View) IsPackable() bool {
	return v.Compression == None && !v.Delayed && len(v.UniqueKey) == 0 && len(v.Body) <= MaxMemberBodyBytes &&
		v.headBytes() <= maxMemberHeadBytes
}

// IsPackable returns what View.IsPackable does for the encoding of m.
func (m *Message) IsPackable() bool {
	headBytes := len(m.Tag) + len(m.Key) + len(m.OrderKey)
	for _, p := range m.Properties {
		headBytes += 3 + len(p.Name) + len(p.Value)
	}
	return m.Compression == None && !m.Delayed && m.UniqueKey == "" && len(m.Body) <= MaxMemberBodyBytes &&
		headBytes <= maxMemberHeadBytes
}

func (v *View) headBytes() int { return len(v.Tag) + len(v.Key) + len(v.OrderKey) + len(v.properties) }

// Packer builds a block. The zero value is an empty block, and Reset keeps its memory for the next one.
type Packer struct {
	rows, heads, bodies []byte
}

// Reset removes all members.
func (p *Packer) Reset() { p.rows, p.heads, p.bodies = p.rows[:0], p.heads[:0], p.bodies[:0] }

// Len returns the number of members.
func (p *Packer) Len() int { return len(p.rows) / MemberRowBytes }

// Bytes returns the length of the block without compression.
func (p *Packer) Bytes() int { return blockFixedBytes + len(p.rows) + len(p.heads) + len(p.bodies) }

// HasRoomFor reports whether v should join the block. An empty block has room for a packable message, and for any
// member of another block.
func (p *Packer) HasRoomFor(v *View) bool {
	bytes, fullBytes := len(p.heads)+len(p.bodies), fullBlockBytes
	if len(v.OrderKey) > 0 {
		fullBytes = fullOrderedBlockBytes
	}
	return p.Len() < MaxBlockMembers && bytes < fullBytes && bytes+v.headBytes()+len(v.Body) <= MaxBlockBytes
}

// Add adds the tag, the key, the order key, the properties and the body of v as a member. HasRoomFor must be true.
func (p *Packer) Add(v *View) {
	p.rows = append(p.rows, byte(p.Len()), byte(len(v.Tag)), byte(len(v.Key)), byte(len(v.OrderKey)))
	p.rows = le.AppendUint16(le.AppendUint16(p.rows, uint16(len(v.properties))), uint16(len(v.Body)))
	if v.headBytes() > 0 {
		p.heads = append(append(append(append(p.heads, v.Tag...), v.Key...), v.OrderKey...), v.properties...)
	}
	p.bodies = append(p.bodies, v.Body...)
}

// Bodies returns the joined bodies as the body of a message, which the caller may compress and then passes to Append.
func (p *Packer) Bodies() Message { return Message{Body: p.bodies} }

// UndecodableBodies is like Bodies for members whose bodies are lost. The result has the right length, but cannot be
// decompressed. At least one member must have a body.
func (p *Packer) UndecodableBodies() Message {
	return Message{Compression: S2, Body: binary.AppendUvarint(nil, uint64(len(p.bodies)))}
}

// Append appends the block, which must have a member, to dst. It has no producer; see NumberBlock.
func (p *Packer) Append(dst []byte, bodies *Message) []byte {
	dst = append(dst, blockMark, byte(bodies.Compression), byte(p.Len()), 0)
	dst = le.AppendUint64(le.AppendUint64(le.AppendUint32(dst, uint32(len(bodies.Body))), 0), 0)
	return append(append(append(dst, p.rows...), p.heads...), bodies.Body...)
}
