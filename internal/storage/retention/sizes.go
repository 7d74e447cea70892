package retention

import (
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/retention/plan"
	"github.com/leasemq/leasemq/internal/storage/stored"
)

// logBytes returns the space that a message takes in the log. For a member of a block, that is its share.
func logBytes(entry consumequeue.Entry) int64 { return int64(state.LogBytes(entry)) }

// copyTally adds up the space that copies of messages need. The zero value has counted nothing.
//
// The shares of a block's members do not tell that space. If the bodies are equal, one of them compresses to nearly the
// size of all. The index gives only an upper bound, which can be a hundred times too high, so the tally also packs some
// blocks.
type copyTally struct {
	mostBytes int64 // the upper bound
	newCopies int64 // see plan.Amount

	blocks     []talliedBlock
	byPosition map[uint64]int // indexes of blocks
}

// talliedBlock is a block of which some members are copied.
type talliedBlock struct {
	name      state.MessageName // of one of those members
	entry     consumequeue.Entry
	members   codec.MemberSet
	mostBytes int64
	isWhole   bool
}

// addFirst is add for a message that has no copy yet.
func (t *copyTally) addFirst(name state.MessageName, entry consumequeue.Entry) {
	t.add(name, entry)
	t.newCopies++
}

// add counts the copy of a message. It does not read the log.
func (t *copyTally) add(name state.MessageName, entry consumequeue.Entry) {
	if !state.IsMember(entry.Flags) {
		t.mostBytes += logBytes(entry)
		return
	}
	position, blockBytes := state.RecordOf(entry)
	// The fixed fields of a single message's payload and one more row are enough for a member's row and its break.
	bytes := int64(entry.Size) - journal.LeastMessageBytes + codec.MemberRowBytes
	i, known := t.byPosition[position]
	if !known {
		if t.byPosition == nil {
			t.byPosition = map[uint64]int{}
		}
		i, bytes = len(t.blocks), bytes+int64(codec.MemberRowAt(0))
		t.blocks, t.byPosition[position] = append(t.blocks, talliedBlock{name: name, entry: entry}), i
	}
	b, index := &t.blocks[i], state.MemberIndex(entry.Flags)
	b.members.Add(index)
	b.isWhole = b.isWhole || state.IsLastMember(entry.Flags) && b.members.Len() == index+1
	bytes = min(bytes, int64(blockBytes)-b.mostBytes)
	b.mostBytes += bytes
	t.mostBytes += bytes
}

const (
	// packedSamples is the most blocks that a tally packs.
	packedSamples = 64
	// An estimate from a sample is raised by 1/sampleMarginShare, because copies that do not all fit free nothing.
	sampleMarginShare = 8
)

// amount returns the estimate. It reads the log, so it must be called without the lock.
func (t *copyTally) amount(messages *stored.Reader) plan.Amount {
	partial, partialBytes := sample[*talliedBlock]{size: packedSamples}, int64(0)
	for i := range t.blocks {
		if b := &t.blocks[i]; !b.isWhole {
			partial.add(b)
			partialBytes += b.mostBytes
		}
	}
	if partial.count == 0 {
		return plan.Amount{CopyBytes: t.mostBytes, NewCopies: t.newCopies}
	}
	var record codec.BlockRecord
	var blockCopy codec.BlockCopy
	var most, packed int64
	for _, b := range partial.items {
		most += b.mostBytes
		if read, err := messages.RecordOrBlock(b.name, b.entry, &record); err != nil || read.Entry.Position != b.entry.Position {
			packed += b.mostBytes // the deletion deals with the failure
			continue
		}
		blockCopy.Set(&record, b.members)
		packed += int64(blockCopy.RecordBytes())
	}
	if partial.count > packedSamples {
		packed = max(packed, min(packed+packed/sampleMarginShare, most))
	}
	estimate := int64(float64(packed) * (float64(partialBytes) / float64(most)))
	return plan.Amount{CopyBytes: t.mostBytes - partialBytes + estimate, NewCopies: t.newCopies}
}
