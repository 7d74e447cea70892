package client

import (
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// answerRecords reads the messages in the records of a POP or PULL answer, which may include blocks. A member of a
// block gets its payload only in appendMembers, so that the caller can first allocate one buffer for all.
type answerRecords struct {
	op      protocol.Opcode
	topic   string
	records []byte

	blocks  []*answerBlock // the memory beyond its length is reused
	members []answerMember
	// memberBytes is the length of what appendMembers appends.
	memberBytes int
}

// answerBlock is a block in an answer.
type answerBlock struct {
	codec.BlockRecord
	at             int   // in the records
	err            error // set if the record is damaged
	bodies         codec.Bodies
	isDecompressed bool
}

type answerMember struct {
	message *StoredMessage
	block   *answerBlock
	index   int
}

var answerRecordsPool = sync.Pool{New: func() any { return new(answerRecords) }}

// openRecords returns a reader for the records of an answer to op. The caller must close it.
func openRecords(op protocol.Opcode, topic string, records []byte) *answerRecords {
	a := answerRecordsPool.Get().(*answerRecords)
	a.op, a.topic, a.records = op, topic, records
	return a
}

func (a *answerRecords) close() {
	clear(a.members)
	for _, b := range a.blocks { // they point into the answer, which the pool must not keep alive
		b.Block = codec.Block{}
		b.bodies.Reset()
	}
	a.records, a.blocks, a.members, a.memberBytes = nil, a.blocks[:0], a.members[:0], 0
	answerRecordsPool.Put(a)
}

var errNoMember = errors.New("the row of a member is not in its block")

// read is StoredMessage.read for the message at a checked range of the records. It returns the length of the message's
// record, or of the one that a member would have alone.
func (a *answerRecords) read(m *StoredMessage, r protocol.RecordRange) (bytes int) {
	if r.Length != codec.MemberRowBytes {
		m.read(a.op, a.topic, slices.Clip(a.records[r.Offset:][:r.Length]))
		return int(r.Length)
	}
	index := int(a.records[r.Offset])
	b := a.blockAt(int(r.Offset) - codec.MemberRowAt(index))
	m.Topic = a.topic
	if b.err != nil {
		m.setUnreadable(a.op, b.err)
		return 0
	}
	if index >= b.Len() {
		m.setUnreadable(a.op, errNoMember)
		return 0
	}
	place := b.Member(index)
	m.ID, m.Queue, m.Offset, m.BornAt = MessageID(place.ID), int(place.Queue), place.Offset, time.UnixMilli(place.BornMs)
	a.members, a.memberBytes = append(a.members, answerMember{m, b, index}), a.memberBytes+b.PayloadBytes(index)
	return b.RecordBytes(index)
}

// blockAt returns the block at an offset of the records, which it verifies at the first call.
func (a *answerRecords) blockAt(at int) *answerBlock {
	for _, b := range slices.Backward(a.blocks) {
		if b.at == at {
			return b
		}
	}
	n := len(a.blocks)
	if a.blocks = slices.Grow(a.blocks, 1)[:n+1]; a.blocks[n] == nil {
		a.blocks[n] = new(answerBlock)
	}
	b := a.blocks[n]
	b.at, b.err, b.isDecompressed = at, errNoMember, false
	if at >= 0 {
		b.err = b.Read(a.records[at:])
	}
	return b
}

// appendMembers gives each member its payload, which it appends to dst. dst should have room for memberBytes.
func (a *answerRecords) appendMembers(dst []byte) []byte {
	var v codec.View
	for _, x := range a.members {
		b, at := x.block, len(dst)
		if !b.isDecompressed {
			_ = b.Decompress(&b.bodies) // Body reports the failure
			b.isDecompressed = true
		}
		dst = b.AppendPayload(dst, x.index, &b.bodies)
		payload := slices.Clip(dst[at:])
		if err := v.Parse(payload); err != nil {
			x.message.setUnreadable(a.op, err)
			continue
		}
		x.message.contents.set(payload, &v)
	}
	return dst
}

// expandMembers is appendMembers with a new buffer.
func (a *answerRecords) expandMembers() {
	if a.memberBytes > 0 {
		a.appendMembers(make([]byte, 0, a.memberBytes))
	}
}
