package lease

import (
	"runtime"
	"testing"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/outcomes"
	"github.com/leasemq/leasemq/protocol"
)

// settleTwice grants a message to one session, releases it, and lets another session ack it. It returns both receipts.
func (s *story) settleTwice(queue uint16) (old, newer Receipt) {
	s.t.Helper()
	s.send(queue, 1)
	a, b := s.session(), s.session()
	old = s.pop(a, queue, 1, 30*second)[0]
	s.release(a, old, 1)
	newer = s.pop(b, queue, 1, 30*second)[0]
	s.expectOK("ack", s.ack(newer))
	return old, newer
}

// ackOnce grants and acks one message. That leaves no tombstone, but its record lets old tombstones expire.
func (s *story) ackOnce(queue uint16) Receipt {
	s.t.Helper()
	s.send(queue, 1)
	r := s.pop(s.session(), queue, 1, 30*second)[0]
	s.expectOK("ack", s.ack(r))
	return r
}

// TestMemory checks that a message with several grants is remembered for 24 hours, with the token that acked it.
func TestMemory(t *testing.T) {
	s := newStory(t, 1)
	old, newer := s.settleTwice(0)
	settledMs := s.nowMs
	if s.table.Endings.Len() != 1 || s.table.Unsettled() != 0 {
		t.Errorf("%d settled, %d unsettled", s.table.Endings.Len(), s.table.Unsettled())
	}
	if p := s.at(0); p != (Position{Next: 1, Settled: 1}) {
		t.Errorf("%+v", p)
	}
	for range 3 {
		v := s.ack(old)
		s.expect("the old receipt", v, protocol.AlreadySettled, protocol.ReasonSettled)
		if v.Token != newer.Token || v.AtMs != settledMs {
			t.Errorf("%+v", v)
		}
		s.expectOK("the one that settled it", s.ack(newer))
		s.nowMs += 7 * hour
	}
	// One millisecond before the 24 hours are over, the tombstone exists.
	s.nowMs = settledMs + outcomes.TombstoneLifeMs - 1
	s.ackOnce(0)
	s.expectOK("within 24 h", s.ack(newer))
	// After that, the next record discards it. Without a record it stays.
	s.nowMs++
	s.expectOK("after 24 h, without a record", s.ack(newer))
	s.ackOnce(0)
	if s.table.Endings.Len() != 0 {
		t.Errorf("%d settled", s.table.Endings.Len())
	}
}

// TestHorizon checks acks of messages without a tombstone. A receipt issued at or before the horizon gets
// AlreadySettled, because the table no longer knows which token acked the message. A later receipt gets OK, because it
// must have been the only one.
func TestHorizon(t *testing.T) {
	s := newStory(t, 1)
	before := s.ackOnce(0)
	s.nowMs += second
	old, newer := s.settleTwice(0)
	atHorizon := s.ackOnce(0)
	s.nowMs++
	after := s.ackOnce(0)
	rs := map[string]Receipt{"before": before, "at the horizon": atHorizon, "after": after}
	for name, r := range rs {
		s.expectOK(name+", before anything is forgotten", s.ack(r))
	}
	s.nowMs += outcomes.TombstoneLifeMs
	late := s.ackOnce(0)
	for name, r := range map[string]Receipt{"old": old, "newer": newer, "before": before, "at the horizon": atHorizon} {
		v := s.ack(r)
		s.expect(name, v, protocol.AlreadySettled, protocol.ReasonSettled)
		if v.Apply {
			t.Errorf("%s: %+v", name, v)
		}
	}
	s.expectOK("after", s.ack(after))
	s.expectOK("late", s.ack(late))
	// The horizon never goes back.
	s.settleTwice(0)
	s.expect("old", s.ack(old), protocol.AlreadySettled, protocol.ReasonSettled)
	s.expectOK("late", s.ack(late))
}

// TestMemoryIsOfASubscription checks that each subscription has its own tombstones and horizon.
func TestMemoryIsOfASubscription(t *testing.T) {
	s := newStory(t, 1)
	old, newer := s.settleTwice(0)
	s.append(&codec.Subscribe{Sub: 2, Group: 1, Topic: someTopic, Starts: []uint64{0}}, holder{})
	s.nowMs += 2 * outcomes.TombstoneLifeMs
	worker := s.session()
	_, number := s.table.Epochs.Number()
	s.append(&codec.Grant{Sub: 2, Number: number + 1, DeadlineMs: s.nowMs + second, Runs: []codec.GrantRun{{Kind: codec.RunNew, Count: 1}}}, worker)
	s.append(&codec.Settle{Sub: 2, Runs: []codec.SettleRun{{Count: 1, Token: 1<<32 | uint64(number+1)}}}, holder{})
	s.expect("old", s.ack(old), protocol.AlreadySettled, protocol.ReasonSettled)
	s.expectOK("newer", s.ack(newer))
}

// TestMemoryOfAllQueues checks that the tombstones of all queues form one list, in the order of their acks.
func TestMemoryOfAllQueues(t *testing.T) {
	s := newStory(t, 3)
	var settled []Receipt
	for i := range 9 {
		_, newer := s.settleTwice(uint16(i * 2 % 3))
		settled = append(settled, newer)
		s.nowMs += second
	}
	s.nowMs = settled[4].GrantMs + outcomes.TombstoneLifeMs
	s.ackOnce(0)
	if n := s.table.Endings.Len(); n != 4 {
		t.Errorf("%d are remembered", n)
	}
	for i, r := range settled {
		v := s.ack(r)
		if i > 4 {
			s.expectOK("remembered", v)
		} else {
			s.expect("forgotten", v, protocol.AlreadySettled, protocol.ReasonSettled)
		}
	}
}

// TestMemoryHasABound checks that, at the limit, the subscription with the most tombstones loses its oldest one. Later
// answers about that message are less precise, but still correct.
func TestMemoryHasABound(t *testing.T) {
	s := newStory(t, 2)
	s.table.Endings.Max, s.shadow.Endings.Max = 10, 10
	s.append(&codec.Subscribe{Sub: 2, Group: 1, Topic: someTopic, Starts: []uint64{0, 0}}, holder{})
	quiet := s.session()
	// The oldest tombstone of all belongs to a quiet group.
	for _, kind := range []codec.RunKind{codec.RunNew, codec.RunAgain} {
		_, number := s.table.Epochs.Number()
		token := uint64(s.epoch)<<32 | uint64(number+1)
		s.append(&codec.Grant{Sub: 2, Number: number + 1, DeadlineMs: s.nowMs + second, Runs: []codec.GrantRun{{Kind: kind, Count: 1}}}, quiet)
		if kind == codec.RunNew {
			s.append(&codec.Change{Sub: 2, Entries: []codec.ChangeEntry{{Kind: codec.ChangeReleased, Ordinal: 1, Token: token}}}, quiet)
		} else {
			s.append(&codec.Settle{Sub: 2, Runs: []codec.SettleRun{{Count: 1, Token: token}}}, holder{})
		}
	}
	var old, newer []Receipt
	for i := range 30 {
		s.nowMs += second
		a, b := s.settleTwice(uint16(i % 2))
		old, newer = append(old, a), append(newer, b)
		if n := s.table.Endings.Len(); n != min(i+2, 10) {
			t.Fatalf("%d are kept after %d", n, i+1)
		}
	}
	after := s.ackOnce(0)
	for i := range old {
		s.expect("a receipt that did not settle it", s.ack(old[i]), protocol.AlreadySettled, protocol.ReasonSettled)
		if i >= 21 {
			s.expectOK("one that did", s.ack(newer[i]))
		} else {
			s.expect("one that did, long ago", s.ack(newer[i]), protocol.AlreadySettled, protocol.ReasonSettled)
		}
	}
	s.expectOK("a single grant", s.ack(after))
	if slot, _ := s.table.Subs.SlotOf(2); s.table.Endings.LenOf(slot) != 1 ||
		s.table.Endings.HorizonMs(slot) != -1 {
		t.Error("a quiet group has paid for a busy one")
	}
}

// redeliverBatch is how many redelivered messages redeliver has in flight.
const redeliverBatch = 128

// redeliver acks n messages of an empty queue at their second grant. Only one message in spread is redelivered, and all
// others are acked at their first grant.
func redeliver(table *Table, n, spread int) {
	table.StartEpoch(1, 0)
	table.Subscribe(&codec.Subscribe{Sub: 1, Group: 1, Topic: 1, Starts: []uint64{0}})
	number, batch := uint32(0), redeliverBatch*spread
	grant := func(runs ...codec.GrantRun) uint64 {
		number++
		table.Grant(&codec.Grant{Sub: 1, Number: number, DeadlineMs: 30 * second, Runs: runs}, 1, 0, 1)
		return 1<<32 | uint64(number)
	}
	for offset := 0; offset < n*spread; offset += batch {
		token := grant(codec.GrantRun{Kind: codec.RunNew, Count: uint32(batch), Offset: uint64(offset)})
		var change codec.Change
		var first, second codec.Settle
		var again []codec.GrantRun
		change.Sub, first.Sub, second.Sub = 1, 1, 1
		for at := uint64(offset); at < uint64(offset+batch); at += uint64(spread) {
			change.Entries = append(change.Entries, codec.ChangeEntry{Kind: codec.ChangeReleased, Ordinal: 1, Offset: at, Token: token})
			again = append(again, codec.GrantRun{Kind: codec.RunAgain, Count: 1, Offset: at})
			second.Runs = append(second.Runs, codec.SettleRun{Count: 1, Offset: at, Token: token + 1})
			if spread > 1 {
				first.Runs = append(first.Runs, codec.SettleRun{Count: uint32(spread - 1), Offset: at + 1, Token: token})
			}
		}
		table.Change(&change, 0, 1)
		grant(again...)
		table.Settle(&first, 0)
		table.Settle(&second, 0)
	}
}

func heapBytes() int64 {
	var m runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}

// TestBytesOfASettledMessage checks that a tombstone takes no more than TombstoneBytes, however far it is from the
// others, and that the attempts at its message take no more than that again.
func TestBytesOfASettledMessage(t *testing.T) {
	const n = 64 << 10
	for _, spread := range []int{1, 70} {
		before := heapBytes()
		table := New()
		table.OnViolation = func(what string) { t.Fatal(what) }
		redeliver(table, n, spread)
		took := heapBytes() - before
		if table.Endings.Len() != n || table.Unsettled() != 0 {
			t.Fatalf("%d settled, %d unsettled", table.Endings.Len(), table.Unsettled())
		}
		// The table keeps the memory of a batch in flight for the next batch.
		inFlight := int64(redeliverBatch*spread*100 + 256<<10)
		if took > n*2*outcomes.TombstoneBytes+inFlight {
			t.Errorf("one in %d redelivered: %d bytes each, stated are %d", spread, took/n, 2*outcomes.TombstoneBytes)
		}
		t.Logf("one in %d redelivered: %d bytes each", spread, took/n)
		runtime.KeepAlive(table)
	}
}

// TestBytesOfAFailingMessage checks that a failure adds at most 72 bytes to the cost of a requeued message. A message
// that has never failed pays nothing for this.
func TestBytesOfAFailingMessage(t *testing.T) {
	const n = 256 << 10
	table := New()
	table.OnViolation = func(what string) { t.Fatal(what) }
	table.StartEpoch(1, 0)
	table.Subscribe(&codec.Subscribe{Sub: 1, Group: 1, Topic: 1, Starts: []uint64{0}})
	for number := uint32(1); number <= n>>10; number++ {
		from, token := uint64(number-1)<<10, 1<<32|uint64(number)
		table.Grant(&codec.Grant{Sub: 1, Number: number, DeadlineMs: 30 * second, Runs: []codec.GrantRun{{Kind: codec.RunNew, Count: 1 << 10, Offset: from}}}, 1, 0, 1)
		change := codec.Change{Sub: 1}
		for at := from; at < from+1<<10; at++ {
			change.Entries = append(change.Entries, codec.ChangeEntry{Kind: codec.ChangeFailed, Ordinal: 1, Offset: at, Token: token, AtMs: hour})
		}
		table.Change(&change, 0, 1)
	}
	waiting := heapBytes()
	if table.Notes() != 0 {
		t.Fatalf("%d messages have notes", table.Notes())
	}
	for number := uint32(1); number <= n>>10; number++ {
		var failed codec.Attempts
		for at := uint64(number-1) << 10; at < uint64(number)<<10; at++ {
			failed.Messages = append(failed.Messages, codec.Attempted{Sub: 1, Offset: at, Token: 1<<32 | uint64(number), Number: 1})
		}
		table.Attempted(&failed, uint64(number)<<20)
	}
	took := heapBytes() - waiting
	if table.Notes() != n || took > n*72 {
		t.Errorf("%d messages have notes, of %d bytes each", table.Notes(), took/n)
	}
	t.Logf("%d bytes each", took/n)
	runtime.KeepAlive(table)
}

// TestForgettingIsBounded checks that one record discards only a bounded number of expired tombstones.
func TestForgettingIsBounded(t *testing.T) {
	table := New()
	table.OnViolation = func(what string) { t.Fatal(what) }
	redeliver(table, 8*outcomes.EvictPerRecord, 1)
	for before := table.Endings.Len(); before > 0; before = table.Endings.Len() {
		table.Settle(&codec.Settle{Sub: 1}, outcomes.TombstoneLifeMs)
		if n := before - table.Endings.Len(); n != outcomes.EvictPerRecord {
			t.Fatalf("%d were forgotten by one record", n)
		}
	}
	if err := auditAll(table); err != nil {
		t.Fatal(err)
	}
	if table.index.Nodes() != 0 || numTombstoneRows(table) != 0 {
		t.Errorf("%d nodes and %d tombstones remain", table.index.Nodes(), numTombstoneRows(table))
	}
}

func numTombstoneRows(table *Table) int {
	n, _ := table.Endings.NumRows()
	return n
}
