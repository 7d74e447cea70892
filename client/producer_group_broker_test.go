package client_test

import (
	"context"
	"errors"
	"strings"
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
		if err := c.Close(); err != nil {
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

// sendTen sends ten messages without callbacks through a group.
func sendTen(t *testing.T, sends *client.SendGroup, topic string) {
	t.Helper()
	for range 10 {
		mustSucceed(t, sends.SendAsync(t.Context(), &client.Message{Topic: topic}, nil))
	}
}

func TestALoopThatSendsUntilWaitSucceedsStoresItsMessagesOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := brokertest.Start(t)
		sends := c.Producer(client.ProducerOptions{}).NewSendGroup()
		for round := 1; ; round++ {
			sendTen(t, sends, "rows")
			err := sends.Wait(t.Context())
			if err == nil {
				break
			}
			if round > 1 || !errors.Is(err, client.ErrTopicNotFound) || !strings.Contains(err.Error(), "10 of") {
				t.Fatalf("round %d: %v", round, err)
			}
			if again := sends.Wait(t.Context()); !errors.Is(again, client.ErrTopicNotFound) {
				t.Errorf("before the next send, Wait returns %v", again)
			}
			mustSucceed(t, c.CreateTopicWith(t.Context(), "rows", client.TopicOptions{Queues: 1}))
		}
		if stored, err := c.Peek(t.Context(), "rows", 0, 0, 100); err != nil || len(stored.Messages) != 10 {
			t.Errorf("the topic has %+v: %v", stored, err)
		}
		mustSucceed(t, c.Close())
	})
}

func TestASendGroupKeepsAFailureUntilWaitHasReportedIt(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		c, _ := h.process()
		defer c.Close()
		h.send(c, "rows", 1)
		sends := c.Producer(client.ProducerOptions{}).NewSendGroup()
		sendTen(t, sends, "missing")
		time.Sleep(time.Second)
		h.server.Hold(brokertest.ToBroker, protocol.OpSend)
		sendTen(t, sends, "rows")
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := sends.Wait(ctx); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf("before the answer: %v", err)
		}
		h.server.Pass(brokertest.ToBroker, protocol.OpSend)
		sendTen(t, sends, "rows")
		if err := sends.Wait(t.Context()); !errors.Is(err, client.ErrTopicNotFound) {
			t.Errorf("after the answer: %v", err)
		}
	})
}

func TestEveryWaitUnderWayReportsAFailureAlthoughAnotherCallerSendsAgain(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		c, _ := h.process()
		defer c.Close()
		h.send(c, "rows", 1)
		sends := c.Producer(client.ProducerOptions{}).NewSendGroup()
		h.server.Hold(brokertest.ToBroker, protocol.OpSend)
		sendTen(t, sends, "missing")
		var callers sync.WaitGroup
		for range 8 {
			callers.Go(func() {
				if err := sends.Wait(t.Context()); !errors.Is(err, client.ErrTopicNotFound) {
					t.Errorf("Wait returns %v", err)
				}
				sendTen(t, sends, "rows")
			})
		}
		synctest.Wait()
		h.server.Pass(brokertest.ToBroker, protocol.OpSend)
		callers.Wait()
	})
}
