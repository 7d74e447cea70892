package stored

import (
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/state"
)

// RecordOrBlock is like Record, but does not expand a member of a block. For such a message, it parses the verified
// block into block, and returns the header of that block and no Raw.
func (r *Reader) RecordOrBlock(name state.MessageName, known consumequeue.Entry, block *codec.BlockRecord) (Message, error) {
	return r.read(name, known, func(entry consumequeue.Entry) (Message, error) {
		if !state.IsMember(entry.Flags) {
			return r.readRestoring(name, entry, int(entry.Size))
		}
		return r.restoring(entry, func() (Message, error) { return r.readBlock(name, entry, block) })
	})
}

func (r *Reader) readBlock(name state.MessageName, entry consumequeue.Entry, block *codec.BlockRecord) (Message, error) {
	position, bytes := state.RecordOf(entry)
	var b expandedBlock
	if err := b.readStored(position, bytes, state.MemberIndex(entry.Flags), r.ReadLog); err != nil {
		return Message{}, err
	}
	if !IsMemberOf(name, entry, &b.BlockRecord) {
		return Message{}, errWrongEntry
	}
	*block = b.BlockRecord
	return Message{Entry: entry, Header: b.Header}, nil
}

// IsMemberOf reports whether a block has the member that the entry of a message describes.
func IsMemberOf(name state.MessageName, entry consumequeue.Entry, block *codec.BlockRecord) bool {
	i := state.MemberIndex(entry.Flags)
	if !state.IsMember(entry.Flags) || i >= block.Len() || block.Position(i) != entry.Position {
		return false
	}
	p := block.Member(i)
	return name == state.MessageName{Topic: block.Topic, Queue: p.Queue, Offset: p.Offset}
}
