package send

import (
	"slices"

	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/state/dedup"
	"github.com/leasemq/leasemq/protocol"
)

// A block of a SEND is stored as one record if none of its members needs a decision of its own. Otherwise its members
// are decided and stored as single messages, with the same results.

// sentBlocks holds the blocks of one SEND.
type sentBlocks struct {
	codec.SendEntries
	crcs []uint32 // of each block
	// payloads has the payload of each member, without its body. That is all that a decision needs.
	payloads []byte
	// isGrouped means that the entries do not have the messages in the order of their ranks.
	isGrouped bool
	hasKeys   bool // a member has a key or an order key
}

// readBlocks is Read for the entries of a request that has a block.
func (sd *Sender) readBlocks(o *request.Request, batch *Batch) error {
	sent, entries := &batch.sent, batch.request.Messages
	if err := sent.Parse(entries, protocol.MaxSendEntries); err != nil {
		return request.Refusal(protocol.Invalid, 0, err.Error())
	}
	sent.crcs, sent.payloads = sent.crcs[:0], sent.payloads[:0]
	for i := range sent.Blocks {
		sent.crcs = append(sent.crcs, codec.Checksum(0, sent.Blocks[i].Packed))
	}
	batch.Messages = slices.Grow(batch.Messages, len(sent.Messages))[:len(sent.Messages)]
	clear(batch.Messages)
	var v codec.View
	for rank, at := range sent.Messages {
		m := &batch.Messages[rank]
		sent.isGrouped = sent.isGrouped || rank > 0 && at.Entry < sent.Messages[rank-1].Entry
		if at.Block < 0 {
			sd.readSingle(o, m, entries[at.Entry], &v)
			continue
		}
		m.block, m.blockNumber, m.member = &sent.Blocks[at.Block].Block, uint16(at.Block), uint16(at.Member)
		start := len(sent.payloads)
		sent.payloads = m.block.AppendWithoutBody(sent.payloads, int(at.Member))
		sd.read(m, sent.payloads[start:], &v)
		if m.block.BodyBytes(int(at.Member)) > sd.Limits.MaxBodyBytes {
			m.status = protocol.TooLarge
		}
		sent.hasKeys = sent.hasKeys || m.routed
	}
	return nil
}

// storeEntries decides and stores the entries of a request that has a block, and returns how many messages it has
// stored.
func (sd *Sender) storeEntries(o *request.Request, batch *Batch, to *destination) (stored uint64) {
	if !sd.keepsQueueOrder(batch, to) {
		// The members of the blocks alternate, so each block keeps its bodies, and is decompressed only once.
		sd.expanded = make([]expandedBlock, len(batch.sent.Blocks))
		defer func() { sd.expanded = nil }()
		return sd.storeEach(o, batch, to)
	}
	defer func() { sd.lastExpanded.block = nil }() // the next request reuses the address
	sent, block, single := &batch.sent, 0, 0
	for _, entry := range batch.request.Messages {
		if !codec.IsBlock(entry) {
			for sent.Messages[single].Block >= 0 {
				single++
			}
			stored += sd.storeOne(o, batch, to, single)
			single++
			continue
		}
		b := &sent.Blocks[block]
		if sd.staysWhole(batch, b, to) {
			sd.storeBlock(batch, b, sent.crcs[block], to)
			stored += uint64(b.Len())
		} else {
			for i := range b.Len() {
				stored += sd.storeOne(o, batch, to, b.Rank(i))
			}
		}
		block++
	}
	return stored
}

// keepsQueueOrder reports whether each queue gets its messages in the order of their ranks if the entries are stored
// one after another. That fails if the sender has grouped them for another number of queues.
func (sd *Sender) keepsQueueOrder(batch *Batch, to *destination) bool {
	if !batch.sent.isGrouped {
		return true
	}
	queues := int(sd.State.Topics.At(to.topicSlot).Queues)
	lastEntries := slices.Grow(sd.lastEntries[:0], queues)[:queues]
	clear(lastEntries)
	sd.lastEntries = lastEntries
	probe := *to // only a message that is stored may use up the topic's turn
	probe.turn, probe.hasTurn = sd.peekTurn(to.topicSlot), true
	var refusal protocol.SendResult
	for rank, at := range batch.sent.Messages {
		m := &batch.Messages[rank]
		if !m.check(to.levelQueues, to.queue, &refusal) {
			continue
		}
		last := &lastEntries[sd.queueFor(m, &probe)]
		if at.Entry < *last {
			return false
		}
		*last = at.Entry
	}
	return true
}

// staysWhole reports whether storeOne would store every member of a block, and the log can have blocks.
func (sd *Sender) staysWhole(batch *Batch, b *codec.SentBlock, to *destination) bool {
	if sd.Journal.Format() < codec.BlocksFormat || sd.Blocks.Off || len(batch.refusedKeys) > 0 ||
		sd.roomFor(to.topicSlot, b.ProducerID, false).limit != "" {
		return false
	}
	areFresh := b.ProducerID == 0 || sd.State.Stored.Continues(b.ProducerID, b.Sequence)
	var refusal protocol.SendResult
	for i := range b.Len() {
		m := &batch.Messages[b.Rank(i)]
		if m.isStray || !m.check(to.levelQueues, to.queue, &refusal) {
			return false
		}
		if !areFresh { // it is the producer's first request, or concurrent requests have passed each other
			if verdict, _ := sd.State.Stored.CheckSequence(b.ProducerID, m.Sending.Sequence); verdict != dedup.Fresh {
				return false
			}
		}
	}
	return true
}

// storeBlock stores a block for which staysWhole holds.
func (sd *Sender) storeBlock(batch *Batch, b *codec.SentBlock, crc uint32, to *destination) {
	run, entries := sd.runOf(b.Len())
	for i := range run {
		m := &batch.Messages[b.Rank(i)]
		run[i].Message, run[i].Place.Queue = &m.Message, sd.queueFor(m, to)
	}
	h := sd.Tx.AppendBlock(to.topicSlot, &b.Block, crc, run)
	for i := range run {
		entries[i] = state.MemberEntry(&h, &b.Block, i)
		sd.noteStored(batch, b.Rank(i), &run[i], &entries[i], to)
	}
	sd.indexRun(to.topicSlot, run, entries)
	sd.Stats.StoredInBlocks.Add(uint64(len(run)))
}

// expandedBlock is a block whose members a request is storing singly.
type expandedBlock struct {
	block   *codec.Block
	bodies  codec.Bodies
	payload []byte
}

// expand returns m, which is a member of a block, as a single message. The result is valid until the next call.
func (sd *Sender) expand(m *Message) *Message {
	x := &sd.lastExpanded
	if sd.expanded != nil {
		x = &sd.expanded[m.blockNumber]
	}
	if x.block != m.block {
		x.block = m.block
		_ = x.block.Decompress(&x.bodies) // the consumers of such members get the error
	}
	x.payload = x.block.AppendPayload(x.payload[:0], int(m.member), &x.bodies)
	sd.single = *m
	sd.single.Payload, sd.single.CRC = x.payload, codec.Checksum(0, x.payload)
	return &sd.single
}
