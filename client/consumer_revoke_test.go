package client

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/leasemq/leasemq/protocol"
)

func TestKeyOfACancelledJobIsFreedAfterAnOutage(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		s := stageFor(t, b, ConsumerOptions{}).run(func(ctx context.Context, d *Delivery) error {
			d.session.byKey.Store(true)
			d.session.client.messageCancelled(protocol.Cancelled{
				Session: d.session.id, Token: d.Token, Queue: uint16(d.Queue), Offset: d.Offset, Topic: d.Topic,
			})
			<-ctx.Done()
			return ctx.Err()
		})
		s.give("m")
		s.p.refuse(s.expect(acks, nil), protocol.StoreFailed, "")
		s.expect(acks, nil)
		s.p.close() // it gets no answer
		s.reconnected()
		s.p.settled(s.expect(acks, nil), protocol.SettleResult{Status: protocol.AlreadySettled})
		synctest.Wait()
		ok(t, s.stop())
	})
}
