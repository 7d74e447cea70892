package client

import (
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// A lease that is longer than the group's, or shorter, is renewed at a third of its own length, for 8 times as long.
func TestConsumerRenewsByTheLeaseOfTheMessage(t *testing.T) {
	for _, x := range []struct {
		length, after time.Duration
		ask           uint32
	}{
		{3 * time.Minute, time.Minute, 24 * 60_000},
		{6 * time.Second, 2 * time.Second, 48_000},
	} {
		bubble(t, func(t *testing.T, b *fakeBroker) {
			h := newHeld()
			s := stageFor(t, b, ConsumerOptions{}).run(h.handle)
			at := time.Now()
			s.giveRows(func(row *protocol.LeaseRow) { row.RemainingMs = uint32(x.length.Milliseconds()) }, "m")
			s.p.settled(s.renewal(at, x.after, 1, x.ask), renewed(x.ask, 2))
			h.returns(nil)
			s.acked()
			ok(t, s.toldOnce())
			ok(t, s.stop())
		})
	}
}

// Message.Invisible is encoded before the other properties. If the broker ignores it, the producer warns once.
func TestInvisibleOfMessages(t *testing.T) {
	const warning = "the broker is too old for Message.Invisible: leases are as long as the group's"
	for features, want := range map[uint64]int{protocol.Features: 0, protocol.Features &^ protocol.FeatureOwnLengths: 1} {
		bubble(t, func(t *testing.T, b *fakeBroker) {
			b.hello.Features = features
			var l logged
			c, p := b.client(Options{Logger: l.logger()})
			producer := c.Producer(ProducerOptions{NotIdempotent: true})
			for invisible, ms := range map[time.Duration]int64{10 * time.Minute: 600_000, 1500*time.Millisecond + 1: 1501, time.Nanosecond: 10} {
				m := &Message{Topic: "t", Invisible: invisible, StartWithin: time.Second, Properties: []Property{{Name: "a", Value: "b"}}}
				wait := going(func() error {
					_, err := producer.Send(t.Context(), m)
					return err
				})
				var sent protocol.SendRequest
				r := p.expect(protocol.OpSend, &sent)
				if got := codec.Invisible(sent.Messages[0]); got != ms || codec.StartWithin(sent.Messages[0]) != 1000 {
					t.Errorf("%v: the message says %d ms", invisible, got)
				}
				p.answer(r, protocol.OK, &protocol.SendAnswer{Results: make([]protocol.SendResult, 1)})
				ok(t, wait())
			}
			_, err := producer.Send(t.Context(), &Message{Topic: "t", Invisible: -1})
			wantErr(t, err, ErrInvalid)
			if lines := l.of(warning); len(lines) != want {
				t.Errorf("features %x: the log has %v", features, l.lines)
			}
		})
	}
}
