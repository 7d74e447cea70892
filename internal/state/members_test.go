package state

import (
	"testing"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/delay"
)

// blockOfBodies returns a parsed block whose bodies consist of zeros.
func blockOfBodies(t *testing.T, c codec.Compression, members, bodyBytes int) *codec.Block {
	var p codec.Packer
	for range members {
		p.Add(&codec.View{Body: make([]byte, bodyBytes)})
	}
	bodies, b := p.Bodies(), new(codec.Block)
	if c != codec.None {
		if err := bodies.Compress(c); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := b.Parse(p.Append(nil, &bodies)); err != nil {
		t.Fatal(err)
	}
	return b
}

func TestEntryOfAMemberLeadsToItsRecord(t *testing.T) {
	const fullBodyBytes = codec.MaxBlockBytes / codec.MaxBlockMembers
	for name, c := range map[string]struct {
		block      *codec.Block
		breakBytes int
	}{
		"one member":       {blockOfBodies(t, codec.None, 1, 3), 0},
		"empty bodies":     {blockOfBodies(t, codec.None, codec.MaxBlockMembers, 0), 0},
		"shrinking bodies": {blockOfBodies(t, codec.S2, 8, 4000), 0},
		"longest record":   {blockOfBodies(t, codec.None, codec.MaxBlockMembers, fullBodyBytes), codec.MaxBlockMembers * codec.MaxBreakBytes},
	} {
		b, shares, rounding := c.block, 0, 0
		length := codec.HeaderBytes + codec.MessageAssignedBytes + len(b.Packed) + c.breakBytes
		if name == "longest record" && length != codec.MaxBlockRecordBytes {
			t.Errorf("the longest record has %d bytes, want %d", length, codec.MaxBlockRecordBytes)
		}
		h := codec.Header{Type: codec.TypeBlock, Position: 1 << 40, Length: uint32(length)}
		for i := range b.Len() {
			entry := MemberEntry(&h, b, i)
			position, bytes := RecordOf(entry)
			if !IsMember(entry.Flags) || entry.Flags&3 != 0 || MemberIndex(entry.Flags) != i || IsLastMember(entry.Flags) != (i == b.Len()-1) ||
				position != h.Position || bytes != codec.Padded(length) || int(entry.Size) != b.RecordBytes(i) {
				t.Fatalf("%s: member %d has the entry %+v, which leads to %d bytes at %d", name, i, entry, bytes, position)
			}
			shares, rounding = shares+LogBytes(entry), rounding+int(entry.Size)/shareUnits+3
		}
		// A share never exceeds the entry's size, which a lone member's record does by its fixed part.
		if least := min(codec.Padded(length), b.Len()*b.RecordBytes(0)); shares < least || shares > codec.Padded(length)+rounding {
			t.Errorf("%s: the shares of a record of %d bytes add up to %d", name, length, shares)
		}
	}
}

func TestEntriesOfOtherMessagesAreNoMembers(t *testing.T) {
	for _, flags := range []uint32{0, 1, delay.QueueEntryFlag, 1<<32 - 2} {
		entry := consumequeue.Entry{Position: 4096, Size: 121, Flags: flags}
		if position, bytes := RecordOf(entry); IsMember(flags) || IsLastMember(flags) || position != 4096 || bytes != 121 || LogBytes(entry) != 128 {
			t.Errorf("the flags %#x lead to %d bytes at %d", flags, bytes, position)
		}
	}
}
