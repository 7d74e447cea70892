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

func TestCloseReportsEarlierFailuresThatNobodyHasSeen(t *testing.T) {
	ignore := func(client.SendResult, error) {}
	for name, x := range map[string]struct {
		done                        func(client.SendResult, error)
		isGrouped, waits, wantError bool
	}{
		"no callback":           {wantError: true},
		"callback":              {done: ignore},
		"group without Wait":    {isGrouped: true, wantError: true},
		"group with Wait":       {isGrouped: true, waits: true},
		"group with a callback": {isGrouped: true, done: ignore},
	} {
		synctest.Test(t, func(t *testing.T) {
			c := brokertest.Start(t)
			p := c.Producer(client.ProducerOptions{})
			sends, send := p.NewSendGroup(), p.SendAsync
			if x.isGrouped {
				send = sends.SendAsync
			}
			for range 10 {
				mustSucceed(t, send(t.Context(), &client.Message{Topic: "missing"}, x.done))
			}
			time.Sleep(time.Second)
			if x.waits && sends.Wait(t.Context()) == nil {
				t.Errorf("%s: Wait has succeeded", name)
			}
			err := c.Close()
			if (err != nil) != x.wantError || x.wantError && !strings.Contains(err.Error(), `"leasemq topic create missing", or set Create`) {
				t.Errorf("%s: Close returns %v", name, err)
			}
		})
	}
}

func TestCloseReportsTheFailuresWhoseCallbacksHaveYetToRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := brokertest.Start(t)
		closed := make(chan struct{})
		defer close(closed)
		queueTen(t, c.Producer(client.ProducerOptions{}), client.Message{Topic: "missing"}, func(client.SendResult, error) { <-closed })
		time.Sleep(time.Second)
		if err := c.Close(); !errors.Is(err, client.ErrTopicNotFound) || !strings.Contains(err.Error(), "for 9 of") {
			t.Errorf("Close returns %v", err)
		}
	})
}
