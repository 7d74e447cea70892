package encoder

import (
	"slices"

	"github.com/leasemq/leasemq/broker/internal/leader/logread"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/stored"
	"github.com/leasemq/leasemq/protocol"
)

// This file puts the records of a pop into its answer. A block travels as it is stored if the answer has all of its
// members. Otherwise each member gets a record of its own, so that no consumer receives a body that it has not leased.

// recordsReader appends the records of a pop's rows to dst, each with its padding. It sets Row.at and Row.block
// of each row, and Answer.blocks.
type recordsReader func(dst []byte, a *Answer) ([]byte, error)

// wholeBlock is a block of which an answer has the last member, and perhaps all.
type wholeBlock struct {
	position uint64
	bytes    int
	members  int
	rows     int // how many members the answer has
	at       int // the offset of its record in the answer's records, or -1 until it has one
}

// findWholeBlocks sets Answer.blocks, and the block of each row that is a member of one of them.
func (a *Answer) findWholeBlocks() {
	a.blocks = a.blocks[:0]
	for i := range a.Rows {
		row := &a.Rows[i]
		if row.block = noBlock; state.IsLastMember(row.Flags) && a.Pop.TakesBlocks {
			position, bytes := state.RecordOf(row.entry())
			a.blocks = append(a.blocks, wholeBlock{
				position: position, bytes: bytes, members: state.MemberIndex(row.Flags) + 1, at: -1,
			})
		}
	}
	if len(a.blocks) == 0 {
		return
	}
	found := 0
	for i := range a.Rows {
		row := &a.Rows[i]
		if !state.IsMember(row.Flags) {
			continue
		}
		if position, _ := state.RecordOf(row.entry()); found < 0 || a.blocks[found].position != position {
			found = slices.IndexFunc(a.blocks, func(b wholeBlock) bool { return b.position == position })
		}
		if found >= 0 {
			row.block = int16(found)
			a.blocks[found].rows++
		}
	}
	for i := range a.Rows {
		if row := &a.Rows[i]; row.block != noBlock && a.blocks[row.block].rows != a.blocks[row.block].members {
			row.block = noBlock
		}
	}
}

// noBlock is the Row.block of a message that has a record of its own in the answer.
const noBlock = -1

// appendRecords is a recordsReader that reads from source. read is source.Read.
func (en *Encoder) appendRecords(
	dst []byte, a *Answer, source logread.Source, read func([]byte, uint64) error,
) ([]byte, error) {
	start := len(dst)
	a.findWholeBlocks()
	hasSingleMembers := a.findRecords()
	dst, err := en.records.Append(dst, a.records, source)
	if err != nil || !hasSingleMembers {
		return dst, err
	}
	for i := range a.Rows {
		row := &a.Rows[i]
		if !state.IsMember(row.Flags) || row.block != noBlock {
			continue
		}
		row.at = len(dst) - start
		if dst, err = en.messages.AppendMember(dst, row.entry(), read); err != nil {
			return dst, err
		}
		if len(dst)-start != row.at+int(row.Size) {
			return dst, errUndeliverable
		}
		dst = appendPadding(dst, int(row.Size))
	}
	return dst, nil
}

func appendPadding(dst []byte, recordBytes int) []byte {
	return append(dst, make([]byte, codec.Padded(recordBytes)-recordBytes)...)
}

// findRecords lists the records that the answer has as they are stored, and gives their rows their places. It reports
// whether other rows remain.
func (a *Answer) findRecords() (hasSingleMembers bool) {
	a.records = a.records[:0]
	at := 0
	add := func(position uint64, bytes int) {
		a.records, at = append(a.records, logread.Record{Position: position, Bytes: bytes}), at+bytes
	}
	for i := range a.Rows {
		switch row := &a.Rows[i]; {
		case row.block != noBlock:
			b := &a.blocks[row.block]
			if b.at < 0 {
				b.at = at
				add(b.position, b.bytes)
			}
			row.at = b.at
		case state.IsMember(row.Flags):
			hasSingleMembers = true
		default:
			row.at = at
			add(row.Position, codec.Padded(int(row.Size)))
		}
	}
	return hasSingleMembers
}

// fromRecords returns a recordsReader that takes each row's record from a map, by its position.
func fromRecords(records map[uint64][]byte) recordsReader {
	return func(dst []byte, a *Answer) ([]byte, error) {
		start := len(dst)
		a.blocks = a.blocks[:0]
		for i := range a.Rows {
			row := &a.Rows[i]
			row.at, row.block = len(dst)-start, noBlock
			dst = appendPadding(append(dst, records[row.Position]...), int(row.Size))
		}
		return dst, nil
	}
}

// checkBlocks verifies the whole blocks among the records of an answer, and is checkRow for their members.
func (en *Encoder) checkBlocks(a *Answer, records []byte) bool {
	var r codec.BlockRecord
	for number := range a.blocks {
		b := &a.blocks[number]
		if b.at < 0 {
			continue
		}
		record := records[b.at:][:b.bytes]
		if r.Read(record) != nil || r.Header.Position != b.position || r.Len() != b.members || r.Topic != a.Pop.Topic {
			en.records.Forget()
			return false
		}
		for i, left := 0, b.members; left > 0; i++ {
			if int(a.Rows[i].block) != number {
				continue
			}
			if left--; !en.checkMember(a, i, &r) {
				return false
			}
		}
		a.showWallTime(record)
	}
	return true
}

// NumInWholeBlocks returns how many messages of the encoded answer travel in whole blocks.
func (a *Answer) NumInWholeBlocks() (n uint64) {
	for _, b := range a.blocks {
		if b.at >= 0 {
			n += uint64(b.members)
		}
	}
	return n
}

// checkMember is checkRow for row i, which is a member of the verified block r.
func (en *Encoder) checkMember(a *Answer, i int, r *codec.BlockRecord) bool {
	row := &a.Rows[i]
	index := state.MemberIndex(row.Flags)
	if index >= r.Len() || r.Member(index).Queue != row.Queue || r.Member(index).Offset != row.Offset {
		return false
	}
	if r.HasProperties(index) || a.isSampled(i) && len(r.Tag(index)) > 0 {
		start := len(a.heads)
		if a.heads = r.AppendRecordWithoutBody(a.heads, index); !en.inspect(a, i, a.heads[start:]) {
			return false
		}
	}
	row.id = r.Member(index).ID
	row.record = protocol.RecordRange{Offset: uint32(row.at + codec.MemberRowAt(index)), Length: codec.MemberRowBytes}
	return true
}

// isGoodRecord reports whether record is the undamaged record of a row.
func isGoodRecord(a *Answer, row *Row, record []byte) bool {
	if !state.IsMember(row.Flags) { // the record of a member was just made from a verified block
		if _, _, err := codec.CheckRecord(record); err != nil {
			return false
		}
	}
	entry := row.entry()
	return stored.IsRecordOf(a.nameOf(row), &entry, record)
}
