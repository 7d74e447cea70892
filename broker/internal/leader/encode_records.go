package leader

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

// recordsReader appends the records of a pop's rows to dst, each with its padding. It sets popRow.at and popRow.block
// of each row, and popResult.blocks.
type recordsReader func(dst []byte, w *Pop) ([]byte, error)

// wholeBlock is a block of which an answer has the last member, and perhaps all.
type wholeBlock struct {
	position uint64
	bytes    int
	members  int
	rows     int // how many members the answer has
	at       int // the offset of its record in the answer's records, or -1 until it has one
}

// findWholeBlocks sets popResult.blocks, and the block of each row that is a member of one of them.
func (w *Pop) findWholeBlocks() {
	res := &w.result
	res.blocks = res.blocks[:0]
	for i := range res.rows {
		row := &res.rows[i]
		if row.block = noBlock; state.IsLastMember(row.flags) && w.takesBlocks {
			position, bytes := state.RecordOf(row.entry())
			res.blocks = append(res.blocks, wholeBlock{position: position, bytes: bytes, members: state.MemberIndex(row.flags) + 1, at: -1})
		}
	}
	if len(res.blocks) == 0 {
		return
	}
	found := 0
	for i := range res.rows {
		row := &res.rows[i]
		if !state.IsMember(row.flags) {
			continue
		}
		if position, _ := state.RecordOf(row.entry()); found < 0 || res.blocks[found].position != position {
			found = slices.IndexFunc(res.blocks, func(b wholeBlock) bool { return b.position == position })
		}
		if found >= 0 {
			row.block = int16(found)
			res.blocks[found].rows++
		}
	}
	for i := range res.rows {
		if row := &res.rows[i]; row.block != noBlock && res.blocks[row.block].rows != res.blocks[row.block].members {
			row.block = noBlock
		}
	}
}

// noBlock is the popRow.block of a message that has a record of its own in the answer.
const noBlock = -1

// appendRecords is a recordsReader that reads from source.
func (en *encoder) appendRecords(dst []byte, w *Pop, source logread.Source) ([]byte, error) {
	res, start := &w.result, len(dst)
	w.findWholeBlocks()
	hasSingleMembers := res.findRecords()
	dst, err := en.records.Append(dst, res.records, source)
	if err != nil || !hasSingleMembers {
		return dst, err
	}
	for i := range res.rows {
		row := &res.rows[i]
		if !state.IsMember(row.flags) || row.block != noBlock {
			continue
		}
		row.at = len(dst) - start
		if dst, err = en.Messages.AppendMember(dst, row.entry(), source.Read); err != nil {
			return dst, err
		}
		if len(dst)-start != row.at+int(row.size) {
			return dst, errUndeliverable
		}
		dst = appendPadding(dst, int(row.size))
	}
	return dst, nil
}

func appendPadding(dst []byte, recordBytes int) []byte {
	return append(dst, make([]byte, codec.Padded(recordBytes)-recordBytes)...)
}

// findRecords lists the records that the answer has as they are stored, and gives their rows their places. It reports
// whether other rows remain.
func (res *popResult) findRecords() (hasSingleMembers bool) {
	res.records = res.records[:0]
	at := 0
	add := func(position uint64, bytes int) {
		res.records, at = append(res.records, logread.Record{Position: position, Bytes: bytes}), at+bytes
	}
	for i := range res.rows {
		switch row := &res.rows[i]; {
		case row.block != noBlock:
			b := &res.blocks[row.block]
			if b.at < 0 {
				b.at = at
				add(b.position, b.bytes)
			}
			row.at = b.at
		case state.IsMember(row.flags):
			hasSingleMembers = true
		default:
			row.at = at
			add(row.position, codec.Padded(int(row.size)))
		}
	}
	return hasSingleMembers
}

// fromRecords returns a recordsReader that takes each row's record from a map, by its position.
func fromRecords(records map[uint64][]byte) recordsReader {
	return func(dst []byte, w *Pop) ([]byte, error) {
		res, start := &w.result, len(dst)
		res.blocks = res.blocks[:0]
		for i := range res.rows {
			row := &res.rows[i]
			row.at, row.block = len(dst)-start, noBlock
			dst = appendPadding(append(dst, records[row.position]...), int(row.size))
		}
		return dst, nil
	}
}

// checkBlocks verifies the whole blocks among the records of an answer, and is checkRow for their members.
func (en *encoder) checkBlocks(w *Pop, records []byte) bool {
	res := &w.result
	var r codec.BlockRecord
	for number := range res.blocks {
		b := &res.blocks[number]
		if b.at < 0 {
			continue
		}
		record := records[b.at:][:b.bytes]
		if r.Read(record) != nil || r.Header.Position != b.position || r.Len() != b.members || r.Topic != w.topic {
			en.records.Forget()
			return false
		}
		for i, left := 0, b.members; left > 0; i++ {
			if int(res.rows[i].block) != number {
				continue
			}
			if left--; !en.checkMember(w, i, &r) {
				return false
			}
		}
		en.ShowWallTime(record)
	}
	return true
}

// countWholeBlocks counts the members of the whole blocks in an answer that will not be encoded again.
func (en *encoder) countWholeBlocks(w *Pop) {
	for _, b := range w.result.blocks {
		if b.at >= 0 {
			en.Stats.DeliveredInBlocks.Add(uint64(b.members))
		}
	}
}

// checkMember is checkRow for row i, which is a member of the verified block r.
func (en *encoder) checkMember(w *Pop, i int, r *codec.BlockRecord) bool {
	res := &w.result
	row := &res.rows[i]
	index := state.MemberIndex(row.flags)
	if index >= r.Len() || r.Member(index).Queue != row.queue || r.Member(index).Offset != row.offset {
		return false
	}
	if r.HasProperties(index) || res.isSampled(i) && len(r.Tag(index)) > 0 {
		start := len(res.heads)
		if res.heads = r.AppendRecordWithoutBody(res.heads, index); !en.inspect(w, i, res.heads[start:]) {
			return false
		}
	}
	row.id = r.Member(index).ID
	row.record = protocol.RecordRange{Offset: uint32(row.at + codec.MemberRowAt(index)), Length: codec.MemberRowBytes}
	return true
}

// isGoodRecord reports whether record is the undamaged record of a row.
func isGoodRecord(w *Pop, row *popRow, record []byte) bool {
	if !state.IsMember(row.flags) { // the record of a member was just made from a verified block
		if _, _, err := codec.CheckRecord(record); err != nil {
			return false
		}
	}
	entry := row.entry()
	return stored.IsRecordOf(w.nameOf(row), &entry, record)
}
