package client

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

func sendWithin(p *Producer, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	_, err := p.Send(ctx, &Message{Topic: "t"})
	return err
}

func TestFailFastRefusesOnlySendsThatHaveTooLittleTime(t *testing.T) {
	for _, notIdempotent := range []bool{false, true} {
		t.Run(fmt.Sprint("NotIdempotent=", notIdempotent), func(t *testing.T) {
			bubble(t, func(t *testing.T, b *fakeBroker) {
				c, p := b.client(Options{})
				producer := c.Producer(ProducerOptions{FailFast: true, NotIdempotent: notIdempotent})
				sends := producer.NewSendGroup()
				wantSent := func(send func() error) {
					t.Helper()
					result := going(send)
					var m protocol.SendRequest
					p.stored(p.expect(protocol.OpSend, &m), 0)
					if ok(t, result()); notIdempotent && m.Sequence != 0 {
						t.Errorf("a request without numbers has the sequence %d", m.Sequence)
					}
				}
				wantErr(t, sendWithin(producer, time.Second), ErrOutcomeUnknown)
				abandoned := p.expect(protocol.OpSend, nil)

				err := sendWithin(producer, 3*time.Second)
				wantErr(t, err, ErrOverloaded)
				notErr(t, err, ErrOutcomeUnknown)
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				encoded, err := producer.Encode("t", []*Message{{Topic: "t"}})
				ok(t, err)
				results, _ := producer.SendEncoded(ctx, encoded, nil)
				wantErr(t, results[0].Err, ErrOverloaded)
				p.quiet()

				wantSent(func() error { return sendWithin(producer, 3100*time.Millisecond) })
				wantSent(func() error { return sendWithin(c.Producer(ProducerOptions{}), time.Second) })
				wantSent(func() error { _, err := producer.Send(t.Context(), &Message{Topic: "t"}); return err })
				wantSent(func() error {
					return errors.Join(sends.SendAsync(ctx, &Message{Topic: "t"}, nil), sends.Wait(ctx))
				})
				p.stored(abandoned, 0)
				p.quiet()
				wantSent(func() error { return sendWithin(producer, time.Second) })
			})
		})
	}
}

func TestFailFastConfirmsWhatTheBrokerStoresAtTwiceItsCapacity(t *testing.T) {
	const offered, storeTime = 1000, 100 * time.Millisecond
	bubble(t, func(t *testing.T, b *fakeBroker) {
		c, p := b.client(Options{})
		producer := c.Producer(ProducerOptions{FailFast: true})
		var stored, confirmed atomic.Int32
		go func() {
			for {
				select {
				case r := <-p.frames:
					time.Sleep(storeTime)
					stored.Add(1)
					p.stored(r, 0)
				case <-p.gone:
					return
				}
			}
		}()
		var senders sync.WaitGroup
		for range offered {
			time.Sleep(storeTime / 2)
			senders.Go(func() {
				if err := sendWithin(producer, 5*time.Second); err == nil {
					confirmed.Add(1)
				} else if !errors.Is(err, ErrOverloaded) {
					t.Error(err)
				}
			})
		}
		senders.Wait()
		if n := confirmed.Load(); n < offered/2*9/10 || n != stored.Load() {
			t.Errorf("%d of %d sends were confirmed, and %d were stored", n, offered, stored.Load())
		}
	})
}
