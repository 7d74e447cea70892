package inspect

import (
	"fmt"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/mmaplog"
)

// This file turns the members of blocks into the MESSAGE or COPY records that they would have alone.

// expansion is a parsed block. It decompresses the bodies only when the first member is asked for.
type expansion struct {
	codec.BlockRecord
	bodies    codec.Bodies
	hasBodies bool
	raw       []byte
}

// parse makes x refer to the block in r.
func (x *expansion) parse(r *mmaplog.Record) error {
	x.hasBodies = false
	return x.Parse(&r.Header, r.Assigned, r.Payload)
}

// record returns the record of member i, which is valid until the next call.
func (x *expansion) record(i int) mmaplog.Record {
	if !x.hasBodies {
		_ = x.Decompress(&x.bodies) // each member then has a body that cannot be decompressed
		x.hasBodies = true
	}
	const payloadAt = codec.HeaderBytes + codec.MessageAssignedBytes
	x.raw = x.AppendRecord(x.raw[:0], i, &x.bodies)
	return mmaplog.Record{Header: codec.ParseHeader(x.raw), Assigned: x.raw[codec.HeaderBytes:payloadAt], Payload: x.raw[payloadAt:], Raw: x.raw}
}

// messageReader reads records by their positions, and the members of blocks by the positions of their rows.
type messageReader struct {
	log      *mmaplog.Reader
	block    expansion // the last one that was read, because its members tend to be asked for in sequence
	hasBlock bool
}

// read is like mmaplog.Reader.ReadRecord, but the result is valid only until the next call.
func (m *messageReader) read(position uint64) (mmaplog.Record, error) {
	if i, ok := m.memberAt(position); ok {
		return m.block.record(i), nil
	}
	r, err := m.log.ReadRecord(position)
	if err == nil {
		return r, nil
	}
	var index [1]byte
	if m.log.ReadAt(index[:], position) != nil {
		return r, err
	}
	if block, failed := m.log.ReadRecord(position - uint64(codec.MemberRowAt(int(index[0])))); failed == nil {
		m.hasBlock = m.block.parse(&block) == nil
	}
	if i, ok := m.memberAt(position); ok {
		return m.block.record(i), nil
	}
	return r, err
}

// memberAt returns the index of the member of m.block whose row is at a position.
func (m *messageReader) memberAt(position uint64) (index int, ok bool) {
	distance := position - m.block.Position(0)
	i := distance / codec.MemberRowBytes
	return int(i), m.hasBlock && distance%codec.MemberRowBytes == 0 && i < uint64(m.block.Len())
}

// checkBlock checks and applies a BLOCK or BLOCK_COPY record. It decompresses only to compare a copy with an original
// that is still in the log.
func (t *tally) checkBlock(r *mmaplog.Record) {
	h, b := &r.Header, &t.block
	if err := b.parse(r); err != nil {
		t.find(h, "a %s record has a correct checksum but cannot be decoded: %v", TypeName(h.Type), err)
		return
	}
	for i := range b.Len() {
		if h.Type == codec.TypeBlock {
			p, entry := state.MemberOf(&b.BlockRecord, i)
			t.addMessage(h, &p, entry, b.Position(b.Len()-1))
			continue
		}
		t.checkCopy(h, b.Place(i), b.Member(i).BornMs, func() []byte { return b.record(i).Payload })
	}
}

// Membership says where the message of a Line lies in its block.
type Membership struct {
	Position uint64 `json:"position"` // of the BLOCK or BLOCK_COPY record
	Size     int64  `json:"size"`     // of that record, including the padding
	Member   int    `json:"member"`   // the index of the message in the block
	Members  int    `json:"members"`
}

// members emits a line for each matching member of the block in d.block.
func (d *dump) members() error {
	b := &d.block
	for i := range b.Len() {
		h, p := b.Header, b.Place(i)
		h.Position = b.Position(i)
		if !d.f.matchesHeader(&h) || !d.f.matchesPlace(&p, d.names) {
			continue
		}
		r := b.record(i)
		l := d.line(&r, nil, nil)
		l.Size = int64(b.ShareBytes(i, int(h.Length)))
		l.Block = &Membership{Position: b.Header.Position, Size: int64(codec.Padded(int(h.Length))), Member: i, Members: b.Len()}
		l.Compression = compressionNames[b.Compression]
		l.Detail += fmt.Sprintf(", one of %d in the %s at %d", b.Len(), TypeName(h.Type), b.Header.Position)
		if err := d.emit(l); err != nil {
			return err
		}
	}
	return nil
}
