package client_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/protocol"
)

func TestEachSendGroupGetsOnlyItsOwnFailures(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		c, _ := h.process()
		h.send(c, "jobs", 1)
		p := c.Producer(client.ProducerOptions{})
		var handlers sync.WaitGroup
		for handler := range 8 {
			handlers.Go(func() {
				for job := range 20 {
					sends, numCalled, isRefused := p.NewSendGroup(), 0, (handler+job)%5 == 0
					for i := range 3 {
						m := &client.Message{Topic: "jobs"}
						if isRefused && i == 1 {
							m.Topic = "missing"
						}
						if err := sends.SendAsync(t.Context(), m, func(client.SendResult, error) { numCalled++ }); err != nil {
							t.Error(err)
						}
					}
					for range 2 {
						err := sends.Wait(t.Context())
						if numCalled != 3 || (err != nil) != isRefused || isRefused && !errors.Is(err, client.ErrTopicNotFound) {
							t.Errorf("refused: %t, %d callbacks, and Wait returns %v", isRefused, numCalled, err)
						}
					}
				}
			})
		}
		handlers.Wait()
		if err := errors.Join(p.Flush(t.Context()), c.Close()); err != nil {
			t.Errorf("the failure of a group is reported outside it: %v", err)
		}
	})
}

func TestASendGroupWaitsOnlyForItsOwnSends(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		c, _ := h.process()
		defer c.Close()
		p := c.Producer(client.ProducerOptions{})
		held, other := p.NewSendGroup(), p.NewSendGroup()
		h.server.Hold(brokertest.ToBroker, protocol.OpSend)
		if err := held.SendAsync(t.Context(), &client.Message{Topic: "missing"}, nil); err != nil {
			t.Fatal(err)
		}
		if err := other.SendAsync(t.Context(), &client.Message{}, nil); !errors.Is(err, client.ErrInvalid) {
			t.Errorf("a message without a topic: %v", err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := other.Wait(ctx); err != nil {
			t.Errorf("the group without a queued message: %v", err)
		}
		if err := held.Wait(ctx); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("before the answer: %v", err)
		}
		h.server.Pass(brokertest.ToBroker, protocol.OpSend)
		synctest.Wait()
		if err := held.Wait(t.Context()); !errors.Is(err, client.ErrTopicNotFound) {
			t.Errorf("after the answer: %v", err)
		}
	})
}

// flushingHandler sends a message to the topic that its job names. It then calls meanwhile, and reports the result
// of Flush.
func flushingHandler(p *client.Producer, meanwhile func(topic string), flushed chan<- error) client.Handler {
	return func(ctx context.Context, d *client.Delivery) error {
		body, err := d.Body()
		if err == nil {
			err = p.SendAsync(ctx, &client.Message{Topic: string(body)}, nil)
		}
		meanwhile(string(body))
		ctx, cancel := context.WithTimeout(ctx, time.Hour)
		defer cancel()
		flushed <- errors.Join(err, p.Flush(ctx))
		return nil
	}
}

func TestARefusedSendFailsTheFlushOfItsHandlerButNotThatOfALaterOne(t *testing.T) {
	for _, isAssigned := range []bool{false, true} {
		inHouse(t, func(t *testing.T, h *house) {
			c, _ := h.process()
			defer c.Close()
			h.send(c, "sent", 1)
			p, flushed := c.Producer(client.ProducerOptions{}), make(chan error)
			handler := flushingHandler(p, func(topic string) {
				if topic == "missing" && !errors.Is(p.Flush(t.Context()), client.ErrTopicNotFound) {
					t.Error("another caller of Flush has not seen the failure")
				}
			}, flushed)
			ctx, stop := context.WithCancel(t.Context())
			var running sync.WaitGroup
			defer running.Wait()
			defer stop()
			running.Go(func() {
				consumer := c.Consumer("g", "jobs", client.ConsumerOptions{Create: true})
				if isAssigned {
					consumer.RunAssigned(ctx, handler)
				} else {
					consumer.Run(ctx, handler)
				}
			})
			jobs := c.Producer(client.ProducerOptions{Create: true})
			for _, topic := range []string{"sent", "missing", "sent", "missing", "sent"} {
				if _, err := jobs.Send(ctx, &client.Message{Topic: "jobs", Body: []byte(topic)}); err != nil {
					t.Fatal(err)
				}
				if err := <-flushed; (err != nil) != (topic == "missing") {
					t.Errorf("assigned: %t; after a send to %q, Flush returns %v", isAssigned, topic, err)
				}
			}
		})
	}
}
