package client_test

import (
	"errors"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/protocol"
)

func queueTen(t *testing.T, p *client.Producer, m client.Message, done func(client.SendResult, error)) {
	t.Helper()
	for range 10 {
		if err := p.SendAsync(t.Context(), &m, done); err != nil {
			t.Fatal(err)
		}
	}
}

func TestCloseSendsWhatIsQueuedOrFails(t *testing.T) {
	for name, x := range map[string]struct {
		create, down, wantStored bool
		backAfter, wantTime      time.Duration
		isSilent                 bool
	}{
		"stored":  {create: true, wantStored: true},
		"refused": {},
		"offline": {create: true, down: true, wantTime: 2 * time.Minute},
		"restart": {create: true, down: true, backAfter: 10 * time.Second, wantStored: true},
		"silent":  {create: true, isSilent: true, wantTime: 2 * time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			inHouse(t, func(t *testing.T, h *house) {
				l := &line{server: h.server}
				c, err := client.Dial(t.Context(), "broker", client.Options{Dialer: l.dial, Logger: slog.New(slog.NewTextHandler(&h.lines, nil))})
				if err != nil {
					t.Fatal(err)
				}
				l.set(x.down)
				synctest.Wait()
				h.server.Hold(brokertest.ToBroker, protocol.OpSend)
				stored := 0
				queueTen(t, c.Producer(client.ProducerOptions{Create: x.create}), client.Message{Topic: "t"}, func(_ client.SendResult, err error) {
					if err == nil {
						stored++
					}
				})
				began := time.Now()
				if !x.isSilent {
					time.AfterFunc(time.Millisecond, func() { h.server.Pass(brokertest.ToBroker, protocol.OpSend) })
				}
				if x.backAfter > 0 {
					time.AfterFunc(x.backAfter, func() { l.set(false) })
				}
				err = c.Close()
				took, log := time.Since(began).Truncate(time.Second), h.lines.String()
				synctest.Wait()
				if (stored == 10) != x.wantStored || strings.Contains(log, "messages=10") == x.wantStored ||
					(err == nil) != x.wantStored || x.backAfter == 0 && took != x.wantTime {
					t.Errorf("%d were stored in %v: %v; the log has:\n%s", stored, took, err, log)
				}
			})
		})
	}
}

func TestFlushKeepsFailingAfterAnotherCallerHasSeenTheFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := brokertest.Start(t).Producer(client.ProducerOptions{})
		queueTen(t, p, client.Message{Topic: "missing"}, nil)
		err := p.Flush(t.Context())
		if !errors.Is(err, client.ErrTopicNotFound) || !strings.Contains(err.Error(), "10 of") ||
			!strings.Contains(err.Error(), `"leasemq topic create missing", or set Create`) {
			t.Errorf("the first check: %v", err)
		}
		if err := p.Flush(t.Context()); err == nil || errors.Is(err, client.ErrTopicNotFound) || !strings.Contains(err.Error(), "NewSendGroup") {
			t.Errorf("the second check: %v", err)
		}
	})
}

func TestCloseReportsEarlierFailuresThatNobodyHasSeen(t *testing.T) {
	for name, x := range map[string]struct {
		done               func(client.SendResult, error)
		flushes, wantError bool
	}{
		"unseen":   {wantError: true},
		"flushed":  {flushes: true},
		"callback": {done: func(client.SendResult, error) {}},
	} {
		synctest.Test(t, func(t *testing.T) {
			c := brokertest.Start(t)
			p := c.Producer(client.ProducerOptions{})
			queueTen(t, p, client.Message{Topic: "missing"}, x.done)
			time.Sleep(time.Second)
			if x.flushes && p.Flush(t.Context()) == nil {
				t.Errorf("%s: Flush has succeeded", name)
			}
			if err := c.Close(); errors.Is(err, client.ErrTopicNotFound) != x.wantError {
				t.Errorf("%s: Close returns %v", name, err)
			}
		})
	}
}
