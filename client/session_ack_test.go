package client

import (
	"slices"
	"testing"

	"github.com/leasemq/leasemq/protocol"
)

// TestAnIllegalEntryHoldsNoOtherUp: an entry that the client cannot send has a result of its own, and the others are
// settled.
func TestAnIllegalEntryHoldsNoOtherUp(t *testing.T) {
	type outcome struct {
		results []SettleResult
		err     error
	}
	check := func(t *testing.T, got outcome) {
		t.Helper()
		wantErr(t, got.err, ErrInvalid)
		if len(got.results) != 4 {
			t.Fatalf("%d results", len(got.results))
		}
		ok(t, got.results[0].Err)
		wantErr(t, got.results[1].Err, ErrInvalid)
		wantErr(t, got.results[2].Err, ErrStale)
		wantErr(t, got.results[3].Err, ErrInvalid)
		if got.results[2].Token != 99 {
			t.Errorf("%+v", got.results[2])
		}
	}
	long := make([]byte, protocol.MaxFieldBytes+1)
	t.Run("ack", func(t *testing.T) {
		bubble(t, func(t *testing.T, b *fakeBroker) {
			c, p := b.client(Options{})
			s := p.session(c)
			wait := going(func() outcome {
				results, err := s.AckReceipts(t.Context(), []AckEntry{{Receipt: []byte("a")}, {}, {Receipt: []byte("b")}, {Receipt: long}})
				return outcome{results, err}
			})
			var m protocol.AckRequest
			r := p.expect(protocol.OpAck, &m)
			if len(m.Entries) != 2 || string(m.Entries[0].Receipt) != "a" || string(m.Entries[1].Receipt) != "b" {
				t.Errorf("sent was %+v", m.Entries)
			}
			p.settled(r, protocol.SettleResult{}, protocol.SettleResult{Status: protocol.Stale, Token: 99})
			check(t, wait())
		})
	})
	t.Run("change", func(t *testing.T) {
		bubble(t, func(t *testing.T, b *fakeBroker) {
			c, p := b.client(Options{})
			s := p.session(c)
			wait := going(func() outcome {
				results, err := s.ChangeInvisible(t.Context(), []Change{
					{Receipt: []byte("a"), Ordinal: 1}, {Receipt: []byte("x")}, {Receipt: []byte("b"), Ordinal: 1}, {Ordinal: 1},
				})
				return outcome{results, err}
			})
			var m protocol.ChangeInvisibleRequest
			r := p.expect(protocol.OpChangeInvisible, &m)
			if len(m.Entries) != 2 || string(m.Entries[0].Receipt) != "a" || string(m.Entries[1].Receipt) != "b" {
				t.Errorf("sent was %+v", m.Entries)
			}
			p.settled(r, protocol.SettleResult{}, protocol.SettleResult{Status: protocol.Stale, Token: 99})
			check(t, wait())
		})
	})
}

func TestEachRequestOfALongAckBeginsWithAWholeReceipt(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		c, p := b.client(Options{})
		s := p.session(c)
		entries := slices.Repeat([]AckEntry{{Receipt: fullRun().Rows[0].Receipt}}, protocol.MaxAckEntries+2)
		wait := going(func() error { _, err := s.AckReceipts(t.Context(), entries); return err })
		for range 2 {
			var m protocol.AckRequest
			r := p.expect(protocol.OpAck, &m)
			first, second := len(m.Entries[0].Receipt), len(m.Entries[1].Receipt)
			if first != protocol.ReceiptBytes || second != protocol.ReceiptTailBytes {
				t.Errorf("a request begins with receipts of %d and %d bytes", first, second)
			}
			p.settled(r, protocol.SettleResult{})
		}
		ok(t, wait())
	})
}
