package state

import (
	"fmt"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/internal/state/dedup"
)

// The index entry of a member of a block describes the record that the member would have alone: Position is that of its
// row, and Size is its expanded size. The flags lead to the record of the block:
//
//	bits 0-1    zero
//	bit  2      set
//	bit  3      set if it is the last member
//	bits 4-10   its index in the block
//	bits 11-23  the padded length of the block's record, in units of 8 bytes
//	bits 24-31  its share of that record in 256ths of Size, rounded up, minus 1
const (
	memberFlag     = 1 << 2
	lastMemberFlag = 1 << 3

	indexShift, indexBits   = 4, 7
	lengthShift, lengthBits = indexShift + indexBits, 13
	shareShift, shareUnits  = lengthShift + lengthBits, 256
)

const (
	_ = uint(1<<indexBits - codec.MaxBlockMembers)
	_ = uint((1<<lengthBits-1)*codec.Align - codec.MaxBlockRecordBytes)
)

// IsMember reports whether the flags of an index entry belong to a member of a block.
func IsMember(flags uint32) bool { return flags&(memberFlag|delay.QueueEntryFlag) == memberFlag }

// IsLastMember reports whether the flags of an index entry belong to the last member of a block.
func IsLastMember(flags uint32) bool { return IsMember(flags) && flags&lastMemberFlag != 0 }

// MemberIndex returns the index of a member in its block, from the flags of its index entry.
func MemberIndex(flags uint32) int { return int(flags >> indexShift & (1<<indexBits - 1)) }

// RecordOf returns the position and the length of the record that stores the message of an index entry. The length of a
// block includes its padding.
func RecordOf(entry consumequeue.Entry) (position uint64, bytes int) {
	if !IsMember(entry.Flags) {
		return entry.Position, int(entry.Size)
	}
	position = entry.Position - uint64(codec.MemberRowAt(MemberIndex(entry.Flags)))
	return position, int(entry.Flags>>lengthShift&(1<<lengthBits-1)) * codec.Align
}

// LogBytes returns the space that the message of an index entry takes in the log.
func LogBytes(entry consumequeue.Entry) int {
	if !IsMember(entry.Flags) {
		return codec.Padded(int(entry.Size))
	}
	return int(entry.Size) * int(entry.Flags>>shareShift+1) / shareUnits
}

// MemberEntry returns the index entry, without its hashes, for member i of a block whose record has the header h.
func MemberEntry(h *codec.Header, b *codec.Block, i int) consumequeue.Entry {
	size := b.RecordBytes(i)
	share := min((b.ShareBytes(i, int(h.Length))*shareUnits+size-1)/size, shareUnits)
	flags := memberFlag | i<<indexShift | codec.Padded(int(h.Length))/codec.Align<<lengthShift
	if i == b.Len()-1 {
		flags |= lastMemberFlag
	}
	return consumequeue.Entry{
		Position: h.Position + uint64(codec.MemberRowAt(i)), Size: uint32(size), Flags: uint32(flags) | uint32(share-1)<<shareShift,
	}
}

// MemberOf returns the place and the index entry of member i of a record.
func MemberOf(r *codec.BlockRecord, i int) (codec.MessagePlace, consumequeue.Entry) {
	place, entry := r.Place(i), MemberEntry(&r.Header, &r.Block, i)
	entry.TagHash, entry.OrderHash = place.TagHash, codec.TagHash(r.OrderKey(i))
	return place, entry
}

// EachMessage calls do for the message of a MESSAGE or COPY record, or for each member of a BLOCK or BLOCK_COPY record,
// until do fails. It returns that error, or the error of a malformed block.
func EachMessage(h *codec.Header, assigned, payload []byte, do func(codec.MessagePlace, consumequeue.Entry) error) error {
	if !h.Type.IsBlock() {
		place := codec.ParseMessagePlace(assigned)
		return do(place, IndexEntry(h, &place, payload))
	}
	return eachMember(h, assigned, payload, do)
}

// eachMember is a function of its own, so that a single message does not pay for the memory of a block.
func eachMember(h *codec.Header, assigned, payload []byte, do func(codec.MessagePlace, consumequeue.Entry) error) error {
	var r codec.BlockRecord
	if err := r.Parse(h, assigned, payload); err != nil {
		return fmt.Errorf("record of type %d at %d: %w", h.Type, h.Position, err)
	}
	for i := range r.Len() {
		if err := do(MemberOf(&r, i)); err != nil {
			return err
		}
	}
	return nil
}

// applyBlock applies a BLOCK or BLOCK_COPY record, as it would apply a record for each member.
func (st *State) applyBlock(h *codec.Header, assigned, payload []byte) error {
	var r codec.BlockRecord
	if err := r.Parse(h, assigned, payload); err != nil {
		return fmt.Errorf("record of type %d at %d: %w", h.Type, h.Position, err)
	}
	for i := range r.Len() {
		if h.Type == codec.TypeBlockCopy {
			place, entry := MemberOf(&r, i)
			st.Topics.Copied(&place, entry)
			continue
		}
		p := r.Place(i)
		if slot, ok := st.Topics.addMessage(&p); ok {
			st.Steps.Sent(&p)
			s := Sending{Producer: r.ProducerID, Sequence: r.Sequence + uint64(i)}
			st.sent(slot, &s, p.TagHash, dedup.Place{Queue: p.Queue, Offset: p.Offset, ID: p.ID}, h.WallMs)
		}
	}
	return nil
}
