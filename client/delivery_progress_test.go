package client

import (
	"bytes"
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// The latest note of each message is sent once. After a heartbeat, it is sent again if it did not arrive or the broker has
// restarted.
func TestProgressIsSentOnceUnlessItIsLost(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		b.hello.Features = protocol.Features
		c, p := b.client(Options{})
		s := p.session(c)
		batch := p.popped(s, messageRecord(t, 0, codec.Message{}), messageRecord(t, 1, codec.Message{}))
		first, second := batch.Deliveries[0], batch.Deliveries[1]
		beat := func() {
			t.Helper()
			p.answer(p.expect(protocol.OpHeartbeat, nil), protocol.OK, &protocol.HeartbeatAnswer{})
			synctest.Wait() // the client looks for notes after it has sent the heartbeat
		}
		notes := func(status protocol.Status, want ...string) {
			t.Helper()
			var m protocol.ProgressRequest
			p.answer(p.expect(protocol.OpProgress, &m), status, nil)
			got := map[string]protocol.ProgressNote{}
			for _, x := range m.Notes {
				got[x.Text] = x
			}
			for _, text := range want {
				if _, ok := got[text]; !ok || len(got) != len(want) || m.Session != s.ID() {
					t.Errorf("got %+v, want %q", m, want)
				}
			}
		}
		beat()
		first.Progress("page 1")
		first.Progress("page 2")
		second.Progress("line\n" + strings.Repeat("x", 300))
		notes(protocol.Internal, "page 2", "line "+strings.Repeat("x", 250))
		second.Progress("") // it goes on
		beat()
		notes(protocol.OK, "page 2", "line "+strings.Repeat("x", 250))
		beat()
		beat() // without notes: there is nothing new
		first.Progress("page 3")
		wait := going(func() error { _, err := s.Ack(t.Context(), first); return err })
		p.settled(p.expect(protocol.OpAck, nil), protocol.SettleResult{})
		ok(t, wait())
		first.Progress("page 4")
		beat()
		beat() // without notes: the message is settled
		c.brokerRestarted(8)
		beat()
		notes(protocol.OK, "line "+strings.Repeat("x", 250))
	})
}

// A heartbeat reports the time since the last progress. Further pops, releases of prefetched messages and automatic
// renewals are not progress. A handler's actions and notes are.
func TestWhatCountsAsProgress(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		c, p := b.client(Options{})
		s := p.session(c)
		first := p.popped(s, messageRecord(t, 0, codec.Message{})).Deliveries[0]
		idle := func(held uint32, want time.Duration) {
			t.Helper()
			var m protocol.HeartbeatRequest
			p.answer(p.expect(protocol.OpHeartbeat, &m), protocol.OK, &protocol.HeartbeatAnswer{})
			if got := time.Duration(m.ProgressMs) * time.Millisecond; got != want || m.Held != held {
				t.Errorf("%d held, no progress for %v; want %d, %v", m.Held, got, held, want)
			}
		}
		change := func(x Change) {
			t.Helper()
			time.Sleep(time.Second)
			wait := going(func() error { _, err := s.ChangeInvisible(t.Context(), []Change{x}); return err })
			p.settled(p.expect(protocol.OpChangeInvisible, nil), protocol.SettleResult{RemainingMs: 60_000, RenewalsLeft: 3, BudgetMs: 60_000})
			ok(t, wait())
		}
		time.Sleep(time.Second)
		second := p.popped(s, messageRecord(t, 1, codec.Message{})).Deliveries[0]
		idle(2, 3*time.Second)
		change(Change{Delivery: first, Cause: CauseRenew, Invisible: time.Minute, automatic: true})
		change(Change{Delivery: second, Cause: CauseUnseen})
		idle(1, 6*time.Second)
		change(Change{Delivery: first, Cause: CauseRenew, Invisible: time.Minute})
		idle(1, 2*time.Second)
		time.Sleep(2 * time.Second)
		first.Progress("")
		idle(1, time.Second)
	})
}

// expectCheckpoint checks the next checkpoint.
func (p *peer) expectCheckpoint(d *Delivery, data string) request {
	p.t.Helper()
	var m protocol.CheckpointRequest
	r := p.expect(protocol.OpCheckpoint, &m)
	if m.Session != d.session.ID() || !bytes.Equal(m.Receipt, d.Receipt) || string(m.Data) != data {
		p.t.Errorf("got %+v, want %q", m, data)
	}
	return r
}

func TestSaveCheckpoint(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		p, s, d := oneDelivery(t, b)
		deadline := d.Deadline()
		save := func(data string) func() error {
			return going(func() error { return d.SaveCheckpoint(t.Context(), []byte(data)) })
		}
		wait := save("page 7")
		p.settled(p.expectCheckpoint(d, "page 7"), protocol.SettleResult{})
		ok(t, wait())
		if d.Deadline() != deadline || d.RenewalsLeft() != 3 {
			t.Errorf("deadline %v, %d renewals left", d.Deadline(), d.RenewalsLeft())
		}
		most := string(make([]byte, MaxCheckpointBytes))
		wait = save(most)
		p.settled(p.expectCheckpoint(d, most), protocol.SettleResult{})
		ok(t, wait())
		wantErr(t, save(most+"x")(), ErrTooLarge)
		p.quiet()

		// The lost answer: the same again, over the next connection.
		wait = save("page 8")
		p.expectCheckpoint(d, "page 8")
		p.close()
		p = b.accept()
		p.settled(p.expectCheckpoint(d, "page 8"), protocol.SettleResult{})
		ok(t, wait())

		wait = save("page 9")
		p.settled(p.expectCheckpoint(d, "page 9"), protocol.SettleResult{Status: protocol.Stale, Reason: protocol.ReasonRegranted, Token: 99})
		err := wait()
		wantErr(t, err, ErrStale)
		if e, _ := err.(*StatusError); e == nil || e.Reason != ReasonRegranted || e.Token != 99 {
			t.Errorf("got %v", err)
		}
		wait = save("page 10")
		p.refuse(p.expectCheckpoint(d, "page 10"), protocol.SessionNotFound, "")
		wantErr(t, wait(), ErrSessionNotFound)
		wantErr(t, d.SaveCheckpoint(t.Context(), nil), ErrSessionNotFound)
		wantErr(t, s.Err(), ErrSessionNotFound)
		p.quiet()
	})
}

// A checkpoint goes along with a renewal; a repetition with another one is another change.
func TestChangeWithACheckpoint(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		p, s, d := oneDelivery(t, b)
		renewal := func(data string) Change {
			return Change{Delivery: d, Cause: CauseRenew, Invisible: time.Minute, Checkpoint: []byte(data)}
		}
		change := func(ctx context.Context, data string) error {
			_, err := s.ChangeInvisible(ctx, []Change{renewal(data)})
			return err
		}
		expect := func(ordinal uint32, data string) request {
			t.Helper()
			var m protocol.ChangeInvisibleRequest
			r := p.expect(protocol.OpChangeInvisible, &m)
			if e := m.Entries[0]; e.Ordinal != ordinal || string(e.Checkpoint) != data {
				t.Errorf("got %+v, want ordinal %d with %q", e, ordinal, data)
			}
			return r
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		wantErr(t, change(ctx, "a"), context.DeadlineExceeded)
		expect(1, "a")
		wait := going(func() error { return change(t.Context(), "b") })
		p.settled(expect(1, "a"), protocol.SettleResult{RemainingMs: 60_000})
		p.settled(expect(2, "b"), protocol.SettleResult{RemainingMs: 60_000})
		ok(t, wait())
		wantErr(t, change(t.Context(), string(make([]byte, MaxCheckpointBytes+1))), ErrTooLarge)
		p.quiet()
	})
}
