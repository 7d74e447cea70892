package broker

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// benchRig is an engine with a running clock and no checks, called in process: the engine's own cost,
// without a network.
func benchRig(b testing.TB) *rig {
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

// benchMessages returns a batch whose messages take turns with the given number of tags.
func benchMessages(b testing.TB, tags int) *protocol.SendRequest {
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

func TestSendAllocatesNothingPerMessage(t *testing.T) {
	c := benchRig(t).dial()
	h, body := frameOf(protocol.OpSend, benchMessages(t, 0))
	// The count includes the engine's background goroutines, and new blocks of the index.
	if n := testing.AllocsPerRun(100, func() { c.exchange(h, body) }); n >= benchBatch/2 {
		t.Errorf("a send of %d messages allocates %v times", benchBatch, n)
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
				r := newRig(b, func(o *Options) { o.Internal.Verify, o.RingBytes, o.SegmentBytes = false, 64<<20, 256<<20 })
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

// BenchmarkOneOfMany tells what requests about one group, session or topic take, among 90 groups and among 100 times as
// many. Each has a session that reads a topic of its own, and one that has left.
func BenchmarkOneOfMany(b *testing.B) {
	for _, groups := range []int{90, 9_000} {
		b.Run(fmt.Sprint(groups), func(b *testing.B) {
			for range b.N {
				for name, cost := range costs(b, groups) {
					b.ReportMetric(float64(cost.Microseconds()), strings.ReplaceAll(name, " ", "-")+"-us")
				}
			}
		})
	}
}

// costs are the times that requests take among so many groups: of several the shortest, so that other work on the
// machine does not count.
func costs(t testing.TB, groups int) map[string]time.Duration {
	r := newRig(t, func(o *Options) {
		o.Internal.Verify, o.SegmentBytes, o.RingBytes = false, 64<<20, 16<<20
	})
	c := r.dial()
	for i := range groups {
		name := fmt.Sprint("group-", i)
		c.ok(protocol.OpUnregister, 0, &protocol.UnregisterRequest{Session: c.register(name, "left").Session}, nil)
		c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: name, Queues: 1}, nil)
		c.pop(popRequest(c.register(name, "worker").Session, name, 1))
	}
	took := map[string][]time.Duration{}
	timed := func(name string, do func()) {
		began := time.Now()
		do()
		took[name] = append(took[name], time.Since(began))
	}
	for i := range 20 {
		name := fmt.Sprint("other-", i)
		var s protocol.RegisterAnswer
		timed("create a group", func() { c.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: name}, nil) })
		timed("create a topic", func() { c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: name, Queues: 1}, nil) })
		timed("register", func() { s = c.register(name, "worker") })
		timed("subscribe", func() { c.pop(popRequest(s.Session, name, 1)) })
		r.next++ // another nonce
		timed("register a living consumer", func() { s = c.register(name, "worker") })
		timed("show a group", func() { c.ok(protocol.OpShowGroup, 0, &protocol.NameRequest{Name: name}, nil) })
		timed("update a group", func() {
			c.ok(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: name, Rules: protocol.GroupRules{InvisibleMs: 20_000}}, nil)
		})
		timed("unregister", func() { c.ok(protocol.OpUnregister, 0, &protocol.UnregisterRequest{Session: s.Session}, nil) })
		timed("purge a topic", func() { c.ok(protocol.OpPurgeTopic, 0, &protocol.NameRequest{Name: name}, nil) })
		timed("update a topic", func() { c.ok(protocol.OpUpdateTopic, 0, &protocol.UpdateTopicRequest{Name: name, Queues: 2}, nil) })
		timed("delete a topic", func() { c.ok(protocol.OpDeleteTopic, 0, &protocol.NameRequest{Name: name}, nil) })
		timed("delete a group", func() { c.ok(protocol.OpDeleteGroup, 0, &protocol.NameRequest{Name: name}, nil) })
	}
	shortest := map[string]time.Duration{}
	for name, all := range took {
		shortest[name] = slices.Min(all)
	}
	return shortest
}

// BenchmarkSnapshotOfAMillionLeases takes snapshots of a million leases while acks and renewals of leases chosen at random
// go on, a thousand in a hold of the section, and reports the longest that one took, waiting for the section included, with and
// without it.
func BenchmarkSnapshotOfAMillionLeases(b *testing.B) {
	const sessions, each = 256, 4096
	r := newRig(b, func(o *Options) { o.Internal.Verify, o.SegmentBytes, o.RingBytes = false, 256<<20, 64<<20 })
	c := r.dial()
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 128}, nil)
	for range sessions * each / 4096 {
		req := protocol.SendRequest{Topic: "jobs", Queue: int32(r.next % 128)}
		for range 4096 {
			req.Messages = append(req.Messages, encoded(b, "x"))
		}
		c.ok(protocol.OpSend, 0, &req, nil)
	}
	r.commit()
	type lease struct {
		session uint64
		receipt []byte
		ordinal uint32
	}
	var leases []lease
	for len(leases) < sessions*each*9/10 {
		s := c.register("g", "c"+string(rune(len(leases))))
		for n := 0; n < each; {
			p := c.pop(&protocol.PopRequest{Session: s.Session, Topic: "jobs", Max: 256, InvisibleMs: protocol.MaxInvisibleMs})
			if len(p.Rows) == 0 {
				r.await()
				break
			}
			for _, receipt := range receipts(&p) {
				leases = append(leases, lease{s.Session, receipt, 0})
			}
			n += len(p.Rows)
		}
	}
	rnd := rand.New(rand.NewPCG(1, 2))
	// change renews leases at random, of one session as a batch must be, and tells how long that took.
	bySession := map[uint64][]int{}
	for i := range leases {
		bySession[leases[i].session] = append(bySession[leases[i].session], i)
	}
	var ids []uint64
	for id := range bySession {
		ids = append(ids, id)
	}
	invisible := uint32(protocol.MaxInvisibleMs / 2)
	change := func() time.Duration {
		id := ids[rnd.IntN(len(ids))]
		req := protocol.ChangeInvisibleRequest{Session: id}
		for range 1000 {
			x := &leases[bySession[id][rnd.IntN(len(bySession[id]))]]
			x.ordinal++
			req.Entries = append(req.Entries, protocol.ChangeEntry{Receipt: x.receipt, Ordinal: x.ordinal, InvisibleMs: invisible})
		}
		invisible--
		body := req.Append(nil)
		h := protocol.Header{Version: protocol.Version, Opcode: protocol.OpChangeInvisible, RequestID: 1, BodyLen: uint32(len(body))}
		for !r.loop.Frame(c, h, body) {
			r.await()
		}
		began := time.Now() // the requests are decoded and their receipts checked; what follows is the section
		r.loop.Flush(c)
		held := time.Since(began)
		for len(c.out) == 0 {
			r.await()
		}
		c.out = nil
		return held
	}
	var alone, beside, frozen, took time.Duration
	for range 300 {
		alone = max(alone, change())
	}
	changes := 0
	b.ResetTimer()
	for range b.N {
		done := make(chan SnapshotReport, 1)
		go func() {
			report, err := r.e.Snapshot()
			if err != nil {
				b.Error(err)
			}
			done <- report
		}()
		for running := true; running; changes++ {
			select {
			case report := <-done:
				frozen, took = max(frozen, report.Frozen), max(took, report.Took)
				running = false
			default:
				beside = max(beside, change())
			}
		}
	}
	ms := func(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }
	b.ReportMetric(float64(len(leases)), "leases")
	b.ReportMetric(ms(alone), "ms-longest-alone")
	b.ReportMetric(ms(beside), "ms-longest-beside")
	b.ReportMetric(ms(frozen), "ms-frozen")
	b.ReportMetric(ms(took), "ms-snapshot")
	b.ReportMetric(float64(changes)/float64(b.N), "batches/snapshot")
}
