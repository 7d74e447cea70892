package broker

import (
	"fmt"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/journal"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// benchRig is an engine with a running clock and no checks, called in process: the engine's own cost,
// without a network.
func benchRig(b *testing.B) *rig {
	r := &rig{t: b, clock: &testClock{wall: time.Now()}}
	r.o = Options{Dir: b.TempDir(), IO: mmaplog.IOStaged, Fsync: mmaplog.SyncNever, Clock: journal.SystemClock()}
	r.open()
	b.Cleanup(func() {
		if err := r.e.Close(); err != nil {
			b.Error(err)
		}
	})
	return r
}

const benchBatch = 64

// frameOf encodes a frame once, so that benchmarks time the engine alone.
func frameOf(code protocol.Opcode, body interface{ Append([]byte) []byte }) (protocol.Header, []byte) {
	buf := body.Append(nil)
	return protocol.Header{
		Version: protocol.Version, Opcode: code, Flags: protocol.FlagCreate, RequestID: 1, BodyLen: uint32(len(buf)),
	}, buf
}

// exchange sends a frame and waits for its answer, which it returns without decoding.
func (c *conn) exchange(h protocol.Header, body []byte) []byte {
	for !c.r.loop.Frame(c, h, body) {
		c.r.await()
	}
	c.r.loop.Flush(c)
	for len(c.out) == 0 {
		<-c.r.woken
		c.r.loop.Wake()
	}
	out := c.out
	c.out = c.out[:0]
	return out
}

// benchMessages returns a batch whose messages take turns with the given number of tags.
func benchMessages(b *testing.B, tags int) *protocol.SendRequest {
	req := &protocol.SendRequest{Topic: "bench", Queue: protocol.AnyQueue}
	for i := range benchBatch {
		m := codec.Message{Body: make([]byte, 1024)}
		if tags > 0 {
			m.Tag = fmt.Sprint("shop.tasks.task", i%tags)
		}
		payload, err := m.Append(nil)
		if err != nil {
			b.Fatal(err)
		}
		req.Messages = append(req.Messages, payload)
	}
	return req
}

func BenchmarkSend(b *testing.B) {
	r := benchRig(b)
	c := r.dial()
	h, body := frameOf(protocol.OpSend, benchMessages(b, 0))
	b.SetBytes(1024)
	b.ReportAllocs()
	b.ResetTimer()
	for n := 0; n < b.N; n += benchBatch {
		c.exchange(h, body)
	}
}

func BenchmarkPopAck(b *testing.B)      { benchPopAck(b, 0) }
func BenchmarkPopAckTasks(b *testing.B) { benchPopAck(b, 10) }

func benchPopAck(b *testing.B, tags int) {
	r := benchRig(b)
	c := r.dial()
	s := c.register("g", "worker")
	h, body := frameOf(protocol.OpSend, benchMessages(b, tags))
	for n := 0; n < b.N; n += benchBatch {
		c.exchange(h, body)
	}
	popHead, pop := frameOf(protocol.OpPop, popRequest(s.Session, "bench", benchBatch))
	b.SetBytes(1024)
	b.ReportAllocs()
	b.ResetTimer()
	var answer protocol.PopAnswer
	ack := protocol.AckRequest{Session: s.Session}
	var ackBody []byte
	for n := 0; n < b.N; {
		out := c.exchange(popHead, pop)
		if err := answer.Decode(out[protocol.HeaderBytes:]); err != nil {
			b.Fatal(err)
		}
		ack.Entries = ack.Entries[:0]
		for i := range answer.Rows {
			ack.Entries = append(ack.Entries, protocol.AckEntry{Receipt: answer.Rows[i].Receipt})
		}
		n += len(answer.Rows)
		ackBody = ack.Append(ackBody[:0])
		c.exchange(protocol.Header{
			Version: protocol.Version, Opcode: protocol.OpAck, RequestID: 2, BodyLen: uint32(len(ackBody)),
		}, ackBody)
	}
}

// BenchmarkSessionsEnd: how long the end of a session takes when many fall silent at once.
func BenchmarkSessionsEnd(b *testing.B) {
	for _, sessions := range []int{20_000, 200_000} {
		b.Run(fmt.Sprint(sessions), func(b *testing.B) {
			for range b.N {
				b.StopTimer()
				r := newRig(b, func(o *Options) { o.Verify, o.RingBytes, o.SegmentBytes = false, 64<<20, 256<<20 })
				c := r.dial()
				for i := range sessions {
					if i%1000 == 999 {
						r.loop.Close(c)
						c = r.dial()
					}
					c.register("g", fmt.Sprint(i))
				}
				b.StartTimer()
				for r.e.node.State.Sessions.Sessions() > 0 {
					r.advance(250 * time.Millisecond)
				}
				b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N*sessions), "ns/session")
			}
		})
	}
}
