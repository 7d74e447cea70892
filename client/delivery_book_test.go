package client

import (
	"context"
	"testing"

	"github.com/leasemq/leasemq/protocol"
)

func TestABookingWaitsWhileTheStoreIsFull(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		s := stageFor(t, b, ConsumerOptions{})
		s.by[protocol.OpBook] = make(chan request, 10)
		result := make(chan error, 1)
		s.run(func(ctx context.Context, d *Delivery) error {
			_, err := d.Book(ctx, 10)
			result <- err
			return err
		})
		s.give("m")
		for range 3 {
			s.p.refuse(s.expect(protocol.OpBook, nil), protocol.StoreFull, "full")
		}
		last := s.expect(protocol.OpBook, nil)
		if len(result) > 0 {
			t.Fatalf("the booking has returned %v before its grant", <-result)
		}
		s.p.answer(last, protocol.OK, &protocol.BookAnswer{AtMs: 1})
		ok(t, within(result))
		s.acked()
		ok(t, s.stop())
	})
}
