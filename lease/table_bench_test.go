package lease

import (
	"math/rand/v2"
	"testing"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/keytable"
)

// benchTable returns a table with one subscription and one queue.
func benchTable(b *testing.B) *Table {
	t := New()
	t.OnViolation = func(what string) { b.Fatal(what) }
	t.StartEpoch(1, 0)
	t.Subscribe(&codec.Subscribe{Sub: 1, Group: 1, Topic: 1, Starts: []uint64{0}})
	return t
}

// BenchmarkGrantAck32 grants and acks one batch of 32 messages per operation, with 10,000 other messages in flight.
func BenchmarkGrantAck32(b *testing.B) {
	const batch, inFlight = 32, 10_000 / 32 * 32
	t := benchTable(b)
	grant := codec.Grant{Sub: 1, DeadlineMs: 30_000, Runs: make([]codec.GrantRun, 1)}
	settle := codec.Settle{Sub: 1, Runs: make([]codec.SettleRun, 1)}
	offset, number := uint64(0), uint32(0)
	more := func() {
		number++
		grant.Number = number
		grant.Runs[0] = codec.GrantRun{Kind: codec.RunNew, Count: batch, Offset: offset}
		t.Grant(&grant, 1, 0, 1)
		offset += batch
	}
	for offset < inFlight {
		more()
	}
	b.ReportAllocs()
	for b.Loop() {
		more()
		first := offset - batch - inFlight
		settle.Runs[0] = codec.SettleRun{Count: batch, Offset: first, Token: 1<<32 | (first/batch + 1)}
		t.Settle(&settle, 0)
	}
	b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N)/batch, "ns/message")
}

// BenchmarkCheckAck checks random receipts among 100,000 leases.
func BenchmarkCheckAck(b *testing.B) {
	const leases = 100_000
	t := benchTable(b)
	t.Grant(&codec.Grant{Sub: 1, Number: 1, DeadlineMs: 1000, Runs: []codec.GrantRun{{Kind: codec.RunNew, Count: leases}}}, 1, 0, 1)
	r := rand.New(rand.NewPCG(1, 2))
	receipt := Receipt{Sub: 1, Group: 1, Topic: 1, Token: 1<<32 | 1, ID: codec.NewMessageID(1, 1<<40)}
	b.ReportAllocs()
	for b.Loop() {
		receipt.Offset = r.Uint64N(leases)
		if v := t.CheckAck(&receipt); !v.Apply {
			b.Fatal(v)
		}
	}
}

// BenchmarkGrantAckByKey32 blocks, grants and acks 32 messages of different keys per operation, in a fair group.
func BenchmarkGrantAckByKey32(b *testing.B) {
	const batch = 32
	t := benchTable(b)
	t.SetKeyRules(1, keytable.Rules{Fair: true, PerKey: keytable.Limit{Running: 2}}, 0)
	grant := codec.GrantByKey{Grant: codec.Grant{Sub: 1, DeadlineMs: 30_000, Runs: make([]codec.GrantRun, 1)}}
	for key := range uint64(batch) {
		grant.Keys = append(grant.Keys, key+1)
	}
	settle := codec.Settle{Sub: 1, Runs: make([]codec.SettleRun, 1)}
	b.ReportAllocs()
	for offset := uint64(0); b.Loop(); offset += batch {
		grant.Runs[0] = codec.GrantRun{Kind: codec.RunParked, Count: batch, Offset: offset}
		grant.Number++
		t.GrantByKey(&grant, 1, 0, 1)
		grant.Runs[0].Kind = codec.RunUnparked
		grant.Number++
		t.GrantByKey(&grant, 1, 0, 1)
		settle.Runs[0] = codec.SettleRun{Count: batch, Offset: offset, Token: 1<<32 | uint64(grant.Number)}
		t.Settle(&settle, 0)
	}
	b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N)/batch, "ns/message")
}
