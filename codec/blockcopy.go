package codec

import "math/bits"

// MemberSet is a set of the indexes of a block's members. The zero value is empty.
type MemberSet [MaxBlockMembers / 64]uint64

// Add adds an index.
func (s *MemberSet) Add(i int) { s[i/64] |= 1 << (i % 64) }

// Has reports whether the set has an index.
func (s MemberSet) Has(i int) bool { return s[i/64]&(1<<(i%64)) != 0 }

// Len returns the number of indexes.
func (s MemberSet) Len() (n int) {
	for _, word := range s {
		n += bits.OnesCount64(word)
	}
	return n
}

// BlockCopy is the content of a BLOCK_COPY record. Set reuses its memory.
type BlockCopy struct {
	Packed []byte
	Places []MemberPlace

	packer Packer
	bodies Bodies
	buffer []byte
}

// Set makes c a copy of some members of r, of which there must be at least one. The copy has no byte of any other
// member.
//
// A copy of all members repeats the block as it is. Otherwise, bodies that the sender has not compressed stay so, and
// undecodable ones stay undecodable. The others are compressed with zstd, so that they rarely take more space than all
// bodies did with the sender's algorithm.
func (c *BlockCopy) Set(r *BlockRecord, members MemberSet) {
	c.Places = c.Places[:0]
	for i := range r.Len() {
		if members.Has(i) {
			c.Places = append(c.Places, r.places[i])
		}
	}
	if len(c.Places) == r.Len() {
		c.Packed = append(c.Packed[:0], r.Packed...)
		return
	}
	isDecodable := r.Decompress(&c.bodies) == nil
	c.packer.Reset()
	var v View
	for i := range r.Len() {
		if members.Has(i) {
			c.buffer = r.AppendPayload(c.buffer[:0], i, &c.bodies)
			_ = v.Parse(c.buffer) // Block.Parse has checked the member
			c.packer.Add(&v)
		}
	}
	bodies := c.packer.Bodies()
	switch {
	case !isDecodable && len(bodies.Body) > 0:
		bodies = c.packer.UndecodableBodies()
	case r.Compression != None:
		_ = bodies.Compress(Zstd) // it fails only for a body that is far larger than a block
	}
	c.Packed = c.packer.Append(c.Packed[:0], &bodies)
}

// RecordBytes returns the space that the record takes in the log.
func (c *BlockCopy) RecordBytes() int {
	c.buffer = AppendBreaks(c.buffer[:0], c.Places)
	return Padded(HeaderBytes + MessageAssignedBytes + len(c.Packed) + len(c.buffer))
}
