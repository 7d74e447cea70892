package client

import (
	"encoding/binary"
	"hash/maphash"
	"sync"
	"sync/atomic"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// A request is first encoded with single messages, of which the packable ones are not compressed. Its limits thus count
// expanded bytes, and it fits any broker. Just before it is numbered, its packable messages are packed into blocks.

// takesBlocks reports whether the broker accepts blocks.
func (l *limits) takesBlocks() bool { return l.version >= protocol.BlocksVersion }

// minGroupMembers is how many messages there must be for each queue before they are grouped by queue. Smaller blocks
// would lose more in compression than they gain by being delivered whole.
const minGroupMembers = 4

// requestPacker holds the memory for packing one request.
type requestPacker struct {
	p         *Producer
	topic     string
	keyQueues int // of the topic, or 0 if the messages must not be grouped

	messages []plainMessage
	sorted   []uint16 // ranks
	starts   []int    // by queue
	block    codec.Packer
	buffer   []byte // for compressed bodies
	out      []byte
	entries  int
}

// plainMessage is an entry of the request that is being packed.
type plainMessage struct {
	entry      []byte // with its length prefix
	view       codec.View
	isPackable bool
	queue      int // by its key, or -1
}

var requestPackers = sync.Pool{New: func() any { return new(requestPacker) }}

// pack replaces the frame of the SEND c, which is complete but not numbered, by one with blocks. countAt is the offset
// of its count, and queue is the queue that it names.
func (p *Producer) pack(c *call, countAt int, topic string, queue int32) {
	r := requestPackers.Get().(*requestPacker)
	defer requestPackers.Put(r)
	r.p, r.topic, r.keyQueues, r.entries = p, topic, 0, 0
	if queue < 0 {
		r.keyQueues = p.keyQueues.of(topic)
	}
	plain, entriesAt := c.frame, countAt+countBytes
	r.parse(plain.b[entriesAt:])
	c.frame = emptyFrame(len(plain.b))
	r.out = append(c.frame.b, plain.b[:entriesAt]...)
	for from, to := 0, 0; from < len(r.messages); from = to {
		for to = from + 1; to < len(r.messages) && r.messages[from].isPackable && r.messages[to].isPackable; {
			to++
		}
		if to-from == 1 {
			r.appendSingle(&r.messages[from])
		} else {
			r.appendBlocks(from, to)
			c.hasBlocks = true
		}
	}
	putSendCount(r.out, countAt, r.entries)
	c.frame.b = r.out
	clear(r.messages)
	r.p, r.out = nil, nil
	plain.release()
}

func (r *requestPacker) parse(entries []byte) {
	r.messages = r.messages[:0]
	for len(entries) > 0 {
		n := entryPrefixBytes + int(binary.LittleEndian.Uint32(entries))
		r.messages = append(r.messages, plainMessage{})
		m := &r.messages[len(r.messages)-1]
		m.entry, entries, m.queue = entries[:n], entries[n:], -1
		m.isPackable = m.view.Parse(m.entry[entryPrefixBytes:]) == nil && m.view.IsPackable()
		if r.keyQueues > 1 {
			if hash, ok := m.view.RouteHash(); ok {
				m.queue = int(hash % uint64(r.keyQueues))
			}
		}
	}
}

// appendSingle appends a message that stays single. A packable one has yet to be compressed.
func (r *requestPacker) appendSingle(m *plainMessage) {
	r.entries++
	if m.isPackable && len(m.view.Body) > r.p.compressor.aboveBytes {
		withoutBody := m.view
		withoutBody.Body = nil
		x := withoutBody.Message()
		x.Body = m.view.Body
		var buffer compressionBuffer
		defer buffer.release()
		if r.p.compressor.compress(&x, r.topic, codec.MaxBody, &buffer) == nil {
			if out, err := appendSendEntry(r.out, &x); err == nil {
				r.out = out
				return
			}
		}
	}
	r.out = append(r.out, m.entry...)
}

// appendBlocks appends the packable messages with the ranks [from, to).
func (r *requestPacker) appendBlocks(from, to int) {
	isGrouped := r.sort(from, to)
	first := 0
	for i, rank := range r.sorted {
		m := &r.messages[rank]
		if i > first && (!r.block.HasRoomFor(&m.view) || isGrouped && m.queue != r.messages[r.sorted[first]].queue) {
			r.closeBlock(r.sorted[first:i])
			first = i
		}
		r.block.Add(&m.view)
	}
	r.closeBlock(r.sorted[first:])
}

// sort sets sorted to the ranks [from, to), and reports whether it has grouped them by queue. It does so only if all
// have a key, because the broker chooses the queue of the others.
func (r *requestPacker) sort(from, to int) (isGrouped bool) {
	r.sorted, isGrouped = r.sorted[:0], to-from >= minGroupMembers*r.keyQueues
	for rank := from; rank < to; rank++ {
		r.sorted, isGrouped = append(r.sorted, uint16(rank)), isGrouped && r.messages[rank].queue >= 0
	}
	if !isGrouped {
		return false
	}
	r.starts = append(r.starts[:0], make([]int, r.keyQueues+1)...)
	for rank := from; rank < to; rank++ {
		r.starts[r.messages[rank].queue+1]++
	}
	for queue := range r.keyQueues {
		r.starts[queue+1] += r.starts[queue]
	}
	for rank := from; rank < to; rank++ {
		next := &r.starts[r.messages[rank].queue]
		r.sorted[*next] = uint16(rank)
		*next++
	}
	return true
}

// closeBlock compresses and appends the open block, whose members have the given ranks.
func (r *requestPacker) closeBlock(ranks []uint16) {
	if r.buffer == nil {
		r.buffer = make([]byte, 2*codec.MaxBlockBytes) // Snappy needs room for bodies that grow
	}
	bodies := r.p.compressor.compressBlock(r.block.Bodies(), len(ranks), r.buffer)
	at := len(r.out)
	r.out = codec.AppendRanks(r.block.Append(append(r.out, make([]byte, entryPrefixBytes)...), &bodies), ranks)
	putEntryLength(r.out, at)
	r.block.Reset()
	r.entries++
}

// unpack replaces the frame of the SEND c, which has blocks, by one for a broker that takes none. The messages keep
// their numbers, so that any broker recognizes a retry.
func (c *call) unpack() {
	var request protocol.SendRequest
	var sent codec.SendEntries
	packed := c.frame
	if request.Decode(packed.b[protocol.HeaderBytes:]) != nil || sent.Parse(request.Messages, protocol.MaxSendEntries) != nil {
		panic("leasemq: the client has packed an invalid request")
	}
	bodies := make([]codec.Bodies, len(sent.Blocks))
	for i := range bodies {
		_ = sent.Blocks[i].Decompress(&bodies[i]) // this process has compressed them
	}
	entries := request.Messages
	request.Messages = make([][]byte, len(sent.Messages))
	for rank, at := range sent.Messages {
		if request.Messages[rank] = entries[at.Entry]; at.Block >= 0 {
			request.Messages[rank] = sent.Blocks[at.Block].AppendPayload(nil, int(at.Member), &bodies[at.Block])
		}
	}
	c.frame, c.hasBlocks = newFrame(protocol.OpSend, c.header.Flags, len(packed.b)), false
	c.frame.b = request.Append(c.frame.b)
	packed.release()
}

// keyQueueCache remembers protocol.SendAnswer.KeyQueues by the hash of the topic. The messages of a topic that has lost
// its entry to another one are merely not grouped.
type keyQueueCache [32]atomic.Pointer[topicKeyQueues]

type topicKeyQueues struct {
	topic  string
	queues int
}

func (c *keyQueueCache) entry(topic string) *atomic.Pointer[topicKeyQueues] {
	return &c[maphash.String(topicSeed, topic)%uint64(len(c))]
}

// of returns the number of queues over which a topic spreads keys, or 0 if it is unknown.
func (c *keyQueueCache) of(topic string) int {
	if known := c.entry(topic).Load(); known != nil && known.topic == topic {
		return known.queues
	}
	return 0
}

// note learns from the answer to a request for a topic.
func (c *keyQueueCache) note(topic string, answer *protocol.SendAnswer) {
	if queues := int(answer.KeyQueues); queues != 0 && queues != c.of(topic) {
		c.entry(topic).Store(&topicKeyQueues{topic, queues})
	}
}
