package client

import (
	"bytes"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/protocol"
)

// blockBubble is bubble with a broker that takes blocks.
func blockBubble(t *testing.T, f func(t *testing.T, b *fakeBroker)) {
	t.Helper()
	bubble(t, func(t *testing.T, b *fakeBroker) {
		b.hello.Version = protocol.BlocksVersion
		f(t, b)
	})
}

// packedSend is a SEND as the broker reads it.
type packedSend struct {
	request
	codec.SendEntries
	messages []codec.Message // by rank, and decompressed
}

func (p *peer) expectPacked() *packedSend {
	p.t.Helper()
	var body protocol.SendRequest
	s := &packedSend{request: p.expect(protocol.OpSend, &body)}
	ok(p.t, s.Parse(body.Messages, protocol.MaxSendEntries))
	for _, at := range s.Messages {
		payload := body.Messages[at.Entry]
		if at.Block >= 0 {
			var bodies codec.Bodies
			ok(p.t, s.Blocks[at.Block].Decompress(&bodies))
			payload = s.Blocks[at.Block].AppendPayload(nil, int(at.Member), &bodies)
		}
		var v codec.View
		ok(p.t, v.Parse(payload))
		m := v.Message()
		var err error
		m.Body, err = m.Decompress()
		ok(p.t, err)
		s.messages = append(s.messages, m)
	}
	return s
}

// storedPacked gives each message its rank as its offset.
func (p *peer) storedPacked(s *packedSend, keyQueues uint16) {
	a := protocol.SendAnswer{KeyQueues: keyQueues}
	for rank := range s.messages {
		a.Results = append(a.Results, protocol.SendResult{Offset: uint64(rank)})
	}
	p.answer(s.request, protocol.OK, &a)
}

func (s *packedSend) blockLengths() (lengths []int) {
	for i := range s.Blocks {
		lengths = append(lengths, s.Blocks[i].Len())
	}
	return lengths
}

func (s *packedSend) wantMessages(t *testing.T, want []*Message) {
	t.Helper()
	if !slices.EqualFunc(s.messages, want, func(got codec.Message, m *Message) bool {
		return bytes.Equal(got.Body, m.Body) && got.Tag == m.Tag && got.Key == m.Key && got.OrderKey == m.OrderKey &&
			got.UniqueKey == m.UniqueKey && len(got.Properties) == len(m.Properties)
	}) {
		t.Errorf("the %d messages of the request differ from the %d that were sent", len(s.messages), len(want))
	}
}

// similarMessages returns messages of the topic "t" whose bodies differ, but compress well together.
func similarMessages(n, bodyBytes int) []*Message {
	messages := make([]*Message, n)
	for i := range messages {
		messages[i] = &Message{Topic: "t", Body: fmt.Appendf(nil, "%0*d", bodyBytes, i)}
	}
	return messages
}

// exchangeBatch sends a batch that fits one request, answers it, and checks the order of its messages and results.
func exchangeBatch(t *testing.T, p *peer, producer *Producer, messages []*Message, keyQueues uint16) *packedSend {
	t.Helper()
	wait := going(func() []SendResult {
		results, _ := producer.SendBatch(t.Context(), "t", messages)
		return results
	})
	s := p.expectPacked()
	s.wantMessages(t, messages)
	p.storedPacked(s, keyQueues)
	for rank, r := range wait() {
		if r.Err != nil || r.Offset != uint64(rank) {
			t.Fatalf("result %d is %+v", rank, r)
		}
	}
	return s
}

func TestBlocksEndAtTheirLimitsAndAtSingleMessages(t *testing.T) {
	changed := func(change func(*Message)) []*Message {
		messages := similarMessages(7, 100)
		change(messages[3])
		return messages
	}
	ordered := similarMessages(40, 1024)
	for _, m := range ordered {
		m.OrderKey = "k"
	}
	for name, c := range map[string]struct {
		messages []*Message
		want     []int
	}{
		"128 members":            {similarMessages(300, 10), []int{128, 128, 44}},
		"32 KiB":                 {similarMessages(70, 1024), []int{32, 32, 6}},
		"16 KiB with order keys": {ordered, []int{16, 16, 8}},
		"one message":            {similarMessages(1, 100), nil},
		"a large body":           {changed(func(m *Message) { m.Body = make([]byte, codec.MaxMemberBodyBytes+1) }), []int{3, 3}},
		"a delay":                {changed(func(m *Message) { m.Delay = time.Second }), []int{3, 3}},
		"a unique key":           {changed(func(m *Message) { m.UniqueKey = "u" }), []int{3, 3}},
		"large properties":       {changed(func(m *Message) { m.Properties = []Property{{"p", string(make([]byte, 5000))}} }), []int{3, 3}},
		"keys and properties": {changed(func(m *Message) {
			m.Tag, m.Key, m.OrderKey, m.Properties, m.Body = "tag", "key", "order", []Property{{"p", "v"}}, nil
		}), []int{7}},
	} {
		t.Run(name, func(t *testing.T) {
			blockBubble(t, func(t *testing.T, b *fakeBroker) {
				client, p := b.client(Options{})
				s := exchangeBatch(t, p, client.Producer(ProducerOptions{}), c.messages, 0)
				if got := s.blockLengths(); !slices.Equal(got, c.want) {
					t.Errorf("blocks of %v members, want %v", got, c.want)
				}
				for rank, m := range s.messages {
					if m.Sequence != uint64(rank+1) {
						t.Fatalf("message %d has the sequence %d", rank, m.Sequence)
					}
				}
			})
		})
	}
}

func TestOptionsDecideTheCompressionOfABlock(t *testing.T) {
	random, source := similarMessages(8, 1000), testsize.Rand(t)
	for _, m := range random {
		m.Body = randomBody(source, 1000)
	}
	for name, c := range map[string]struct {
		options  ProducerOptions
		messages []*Message
		want     codec.Compression
	}{
		"default":                    {ProducerOptions{}, similarMessages(8, 100), codec.S2},
		"bodies that do not shrink":  {ProducerOptions{}, random, codec.None},
		"none":                       {ProducerOptions{Compression: CompressNone, CompressAbove: 1}, similarMessages(8, 1000), codec.None},
		"zstd leaves small bodies":   {ProducerOptions{Compression: CompressZstd}, similarMessages(8, 1000), codec.None},
		"zstd with a lower limit":    {ProducerOptions{Compression: CompressZstd, CompressAbove: 1}, similarMessages(8, 100), codec.Zstd},
		"bodies up to CompressAbove": {ProducerOptions{CompressAbove: 1000}, similarMessages(8, 1000), codec.None},
	} {
		t.Run(name, func(t *testing.T) {
			blockBubble(t, func(t *testing.T, b *fakeBroker) {
				client, p := b.client(Options{})
				s := exchangeBatch(t, p, client.Producer(c.options), c.messages, 0)
				if len(s.Blocks) != 1 || s.Blocks[0].Compression != c.want {
					t.Errorf("blocks of %v members, want one with the compression %d", s.blockLengths(), c.want)
				}
			})
		})
	}
}

func TestPackableMessageThatStaysSingleIsCompressedAlone(t *testing.T) {
	blockBubble(t, func(t *testing.T, b *fakeBroker) {
		c, p := b.client(Options{})
		producer, messages := c.Producer(ProducerOptions{}), similarMessages(2, 1000)
		messages[1].UniqueKey = "u"
		s := exchangeBatch(t, p, producer, messages, 0)
		ok(t, producer.SendAsync(t.Context(), messages[0], nil))
		lone := p.expectPacked()
		p.storedPacked(lone, 0)
		for _, m := range append(s.messages, lone.messages...) {
			if m.Compression != codec.S2 {
				t.Errorf("message %d has the compression %d", m.Sequence, m.Compression)
			}
		}
	})
}

func TestKeysAreGroupedOnceTheBrokerHasNamedItsQueues(t *testing.T) {
	const queues = 3
	blockBubble(t, func(t *testing.T, b *fakeBroker) {
		c, p := b.client(Options{})
		producer, messages := c.Producer(ProducerOptions{}), similarMessages(60, 100)
		for i, m := range messages {
			m.OrderKey = fmt.Sprint("customer ", i)
		}
		if got := exchangeBatch(t, p, producer, messages, queues).blockLengths(); len(got) != 1 {
			t.Errorf("the first request has blocks of %v members", got)
		}
		s := exchangeBatch(t, p, producer, messages, queues)
		if len(s.Blocks) != queues {
			t.Fatalf("the second request has blocks of %v members", s.blockLengths())
		}
		for rank, at := range s.Messages {
			if queue := codec.TagHash(messages[rank].OrderKey) % queues; queue != uint64(at.Block) {
				t.Errorf("message %d of queue %d is in block %d", rank, queue, at.Block)
			}
		}
		if got := exchangeBatch(t, p, producer, messages[:minGroupMembers*queues-1], queues).blockLengths(); len(got) != 1 {
			t.Errorf("a short request has blocks of %v members", got)
		}
		messages[30].OrderKey = ""
		if got := exchangeBatch(t, p, producer, messages, queues).blockLengths(); len(got) != 1 {
			t.Errorf("a request with a message without a key has blocks of %v members", got)
		}
	})
}

func TestAsyncBatchesKeepTheirOrderAlthoughTheyArePackedConcurrently(t *testing.T) {
	blockBubble(t, func(t *testing.T, b *fakeBroker) {
		c, p := b.client(Options{})
		producer, messages := c.Producer(ProducerOptions{}), similarMessages(2000, 1000)
		sends := producer.NewSendGroup()
		for _, m := range messages {
			ok(t, sends.SendAsync(t.Context(), m, nil))
		}
		all, blocks := packedSend{}, 0
		for len(all.messages) < len(messages) {
			s := p.expectPacked()
			all.messages, blocks = append(all.messages, s.messages...), blocks+len(s.Blocks)
			p.storedPacked(s, 0)
		}
		ok(t, sends.Wait(t.Context()))
		all.wantMessages(t, messages)
		if last := all.messages[len(messages)-1].Sequence; blocks < 50 || last != uint64(len(messages)) {
			t.Errorf("%d blocks, and the last sequence is %d", blocks, last)
		}
		nothingLeft(t, producer)
	})
}

func TestBlocksAreUnpackedAfterAFailoverToAnOlderBroker(t *testing.T) {
	const credit = 200 << 10
	blockBubble(t, func(t *testing.T, b *fakeBroker) {
		b.hello.CreditBytes = credit
		c, p := b.client(Options{})
		producer, messages := c.Producer(ProducerOptions{}), similarMessages(600, 1000)
		for i, m := range messages {
			m.Key = fmt.Sprint(i)
		}
		exchangeBatch(t, p, producer, messages[:2], 2)
		wait := going(func() error { _, err := producer.SendBatch(t.Context(), "t", messages); return err })
		sequences := map[string]uint64{}
		for len(sequences) < len(messages) { // packed, all of them fit the credit
			for _, m := range p.expectPacked().messages {
				sequences[m.Key] = m.Sequence
			}
		}
		b.set(func() { b.hello.Version = oldestVersion })
		p.close()
		p = b.accept()
		var all packedSend
		for len(all.messages) < len(messages) {
			synctest.Wait()
			var open []*packedSend
			unanswered := 0
			for len(p.frames) > 0 {
				open = append(open, p.expectPacked())
				unanswered += len(open[len(open)-1].body)
			}
			if unanswered > credit || len(open) == 0 {
				t.Fatalf("%d requests with %d bytes are unanswered", len(open), unanswered)
			}
			for _, s := range open {
				if all.messages = append(all.messages, s.messages...); len(s.Blocks) > 0 {
					t.Fatal("the older broker got a block")
				}
				p.storedPacked(s, 0)
			}
		}
		ok(t, wait())
		all.wantMessages(t, messages)
		for _, m := range all.messages {
			if m.Sequence != sequences[m.Key] {
				t.Fatalf("message %s has the sequence %d, but had %d", m.Key, m.Sequence, sequences[m.Key])
			}
		}
	})
}

func TestEncodedBatchWithBlocksReachesBrokersOfBothVersions(t *testing.T) {
	blockBubble(t, func(t *testing.T, b *fakeBroker) {
		c, p := b.client(Options{})
		producer, messages := c.Producer(ProducerOptions{}), similarMessages(10, 100)
		e, err := producer.Encode("t", messages)
		ok(t, err)
		for round, version := range []uint8{protocol.BlocksVersion, oldestVersion, protocol.BlocksVersion} {
			b.set(func() { b.hello.Version = version })
			p.close()
			p = b.accept()
			wait := going(func() error { _, err := producer.SendEncoded(t.Context(), e, nil); return err })
			s := p.expectPacked()
			p.storedPacked(s, 0)
			ok(t, wait())
			s.wantMessages(t, messages)
			if hasBlock := len(s.Blocks) == 1; hasBlock != (version == protocol.BlocksVersion) || s.messages[0].Sequence != uint64(10*round+1) {
				t.Errorf("version %d: blocks of %v members from the sequence %d", version, s.blockLengths(), s.messages[0].Sequence)
			}
		}
	})
}

func TestBatchThatFitsOnlyCompressedCanStillBeEncoded(t *testing.T) {
	blockBubble(t, func(t *testing.T, b *fakeBroker) {
		c, _ := b.client(Options{})
		e, err := c.Producer(ProducerOptions{}).Encode("t", similarMessages(protocol.MaxSendEntries, codec.MaxMemberBodyBytes))
		if err != nil || e.hasBlocks {
			t.Errorf("got %v, and want a batch without blocks", err)
		}
	})
}
