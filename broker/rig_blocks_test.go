package broker

import (
	"cmp"
	"fmt"
	"slices"
	"testing"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// Like a client library, a connection of the rig hides blocks from its test. The test sends single messages, and sees a
// record for each message in the answer to a POP or a PULL.

// packing says how the messages of a SEND become blocks. The zero value makes blocks that are as large as a client's,
// with Snappy, in the order of the request.
type packing struct {
	members      int  // the most in a block, or 0
	queues       int  // if not 0, messages with keys are grouped for this number of queues
	uncompressed bool // otherwise the bodies are compressed if that shrinks them
	undecodable  bool // the bodies are replaced by bytes that cannot be decompressed
}

// dialPacking returns a connection with all features that packs every SEND.
func (r *rig) dialPacking(p packing) *conn {
	r.t.Helper()
	c := r.greeted()
	c.packing = &p
	return c
}

// dialWithoutBlocks returns a connection with all features and the last version of the protocol that has no blocks.
func (r *rig) dialWithoutBlocks() *conn {
	r.t.Helper()
	c := r.dial()
	c.ok(protocol.OpHello, 0, &protocol.HelloRequest{
		MinVersion: protocol.Version, MaxVersion: protocol.BlocksVersion - 1, Features: protocol.Features | protocol.FeatureRuns,
	}, nil)
	return c
}

// sendBlocks sends messages as blocks on a new connection, and commits them.
func (r *rig) sendBlocks(topic string, p packing, messages ...codec.Message) []protocol.SendResult {
	r.t.Helper()
	c := r.dialPacking(p)
	defer c.close()
	results := c.send(topic, messages...)
	r.commit()
	return results
}

// compressibleMessages returns n messages whose bodies shrink well. A body is the prefix and a number, padded with
// dots.
func compressibleMessages(prefix string, n, bodyBytes int) []codec.Message {
	list := make([]codec.Message, n)
	for i := range list {
		body := fmt.Append(nil, prefix, i)
		list[i].Body = append(body, slices.Repeat([]byte("."), max(bodyBytes-len(body), 0))...)
	}
	return list
}

// pack returns a request like plain that has its packable messages in blocks, even a lone one. The members of a block
// have one producer and consecutive numbers, which number provides.
func (p packing) pack(plain *protocol.SendRequest) *protocol.SendRequest {
	packed := *plain
	packed.Messages = nil
	var block codec.Packer
	var ranks []uint16
	var first codec.View
	closeBlock := func() {
		if block.Len() > 0 {
			packed.Messages = append(packed.Messages, codec.AppendRanks(p.encode(&block, &first), ranks))
		}
		block.Reset()
		ranks = nil
	}
	for _, rank := range p.grouped(plain.Messages) {
		v, isPackable := packableView(plain.Messages[rank])
		follows := v.ProducerID == first.ProducerID && (v.ProducerID == 0 || v.Sequence == first.Sequence+uint64(block.Len()))
		if !isPackable || !follows || !block.HasRoomFor(&v) || block.Len() == p.members || p.queueOf(&v) != p.queueOf(&first) {
			closeBlock()
		}
		if !isPackable {
			packed.Messages = append(packed.Messages, plain.Messages[rank])
			continue
		}
		if block.Len() == 0 {
			first = v
		}
		block.Add(&v)
		ranks = append(ranks, uint16(rank))
	}
	closeBlock()
	return &packed
}

// number encodes messages with the sequences from first on, which it assigns in the order in which pack sends the
// messages.
func (p packing) number(t testing.TB, messages []codec.Message, producer, first uint64) [][]byte {
	payloads := make([][]byte, len(messages))
	encode := func(rank int, m codec.Message) {
		var err error
		if payloads[rank], err = m.Append(nil); err != nil {
			t.Fatal(err)
		}
	}
	for rank, m := range messages {
		encode(rank, m)
	}
	for i, rank := range p.grouped(payloads) {
		m := messages[rank]
		m.ProducerID, m.Sequence = producer, first+uint64(i)
		encode(rank, m)
	}
	return payloads
}

func packableView(payload []byte) (v codec.View, ok bool) {
	ok = v.Parse(payload) == nil && v.IsPackable()
	return v, ok
}

// grouped returns the ranks of messages in the order in which pack sends them. Only neighbors that are packable and
// have a key change places.
func (p packing) grouped(payloads [][]byte) []int {
	ranks, queues := make([]int, len(payloads)), make([]int, len(payloads))
	for rank, payload := range payloads {
		ranks[rank], queues[rank] = rank, -1
		if v, ok := packableView(payload); ok {
			queues[rank] = p.queueOf(&v)
		}
	}
	for from, to := 0, 0; from < len(ranks); from = to + 1 {
		for to = from; to < len(ranks) && queues[to] >= 0; {
			to++
		}
		slices.SortStableFunc(ranks[from:to], func(a, b int) int { return cmp.Compare(queues[a], queues[b]) })
	}
	return ranks
}

// queueOf returns the queue by which a message is grouped, or -1.
func (p packing) queueOf(v *codec.View) int {
	if hash, ok := v.RouteHash(); ok && p.queues > 0 {
		return int(hash % uint64(p.queues))
	}
	return -1
}

// encode returns a block that has the producer and the sequence of its first member.
func (p packing) encode(block *codec.Packer, first *codec.View) []byte {
	bodies := block.Bodies()
	switch {
	case p.undecodable && len(bodies.Body) > 0:
		bodies = block.UndecodableBodies()
	case !p.uncompressed:
		if err := bodies.Compress(codec.S2); err != nil {
			panic(err)
		}
	}
	entry := block.Append(nil, &bodies)
	codec.NumberBlock(entry, first.ProducerID, first.Sequence)
	return entry
}

// askingForBlocks returns a POP or PULL that asks for whole blocks, if the connection has the version for them.
func (c *conn) askingForBlocks(body interface{ Append([]byte) []byte }) interface{ Append([]byte) []byte } {
	if c.version < protocol.BlocksVersion {
		return body
	}
	switch r := body.(type) {
	case *protocol.PopRequest:
		pop := *r
		pop.Blocks = true
		return &pop
	case *protocol.PullRequest:
		pull := *r
		pull.Blocks = true
		return &pull
	}
	return body
}

// withoutBlocks returns the body that an answer without runs would have if each message had a record of its own.
func (c *conn) withoutBlocks(a answer) []byte {
	var pop protocol.PopAnswer
	var pull protocol.PullAnswer
	switch {
	case a.Status != protocol.OK:
	case a.Opcode == protocol.OpPop && pop.Decode(a.body) == nil:
		ranges := make([]protocol.RecordRange, len(pop.Rows))
		for i, row := range pop.Rows {
			ranges[i] = protocol.RecordRange{Offset: row.RecordOffset, Length: row.RecordLength}
		}
		if slices.ContainsFunc(ranges, isMemberRow) {
			pop.Records = c.expandBlocks(pop.Records, ranges)
			for i, r := range ranges {
				pop.Rows[i].RecordOffset, pop.Rows[i].RecordLength = r.Offset, r.Length
			}
			return pop.Append(nil)
		}
	case a.Opcode == protocol.OpPull && pull.Decode(a.body) == nil && slices.ContainsFunc(pull.Rows, isMemberRow):
		pull.Records = c.expandBlocks(pull.Records, pull.Rows)
		return pull.Append(nil)
	}
	return a.body
}

func isMemberRow(r protocol.RecordRange) bool { return r.Length == codec.MemberRowBytes }

// expandBlocks returns a record for each range, and makes the ranges refer to those. It fails the test if a block has a
// member that the answer does not deliver.
func (c *conn) expandBlocks(records []byte, ranges []protocol.RecordRange) (expanded []byte) {
	type answerBlock struct {
		codec.BlockRecord
		bodies codec.Bodies
		rows   int
	}
	blocks := map[int]*answerBlock{} // by offset
	for i, r := range ranges {
		start := len(expanded)
		if isMemberRow(r) {
			index := int(records[r.Offset])
			at := int(r.Offset) - codec.MemberRowAt(index)
			if blocks[at] == nil {
				blocks[at] = new(answerBlock)
				if err := blocks[at].Read(records[at:]); err != nil {
					c.r.t.Fatalf("the block of row %d: %v", i, err)
				}
				_ = blocks[at].Decompress(&blocks[at].bodies) // each member then has an undecodable body
			}
			b := blocks[at]
			expanded = b.AppendRecord(expanded, index, &b.bodies)
			b.rows++
		} else {
			expanded = append(expanded, records[r.Offset:][:r.Length]...)
		}
		ranges[i] = protocol.RecordRange{Offset: uint32(start), Length: uint32(len(expanded) - start)}
		expanded = append(expanded, make([]byte, codec.Padded(len(expanded))-len(expanded))...)
	}
	for _, b := range blocks {
		if b.rows != b.Len() {
			c.r.t.Fatalf("an answer has the block at position %d, but only %d of its %d members", b.Header.Position, b.rows, b.Len())
		}
		c.r.receivedInBlocks += b.rows
	}
	return expanded
}
