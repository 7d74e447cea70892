package client_test

import (
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/testing/logtest"
	"github.com/leasemq/leasemq/internal/testing/testwait"
	"github.com/leasemq/leasemq/protocol"
)

func TestPingFollowsAClientThatStartsBeforeItsBroker(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		l := &line{server: h.server, down: true}
		c, err := client.Dial(t.Context(), "broker", client.Options{Dialer: l.dial, ConnectInBackground: true})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		wantPing := func(want error) {
			t.Helper()
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			if err := c.Ping(ctx); !errors.Is(err, want) {
				t.Errorf("got %v, want %v", err, want)
			}
		}
		wantPing(client.ErrNotConnected)
		ctx, stop := context.WithTimeout(t.Context(), time.Hour)
		defer stop()
		worked := make(chan error)
		go func() {
			worked <- c.Work(ctx, "g", "t", func(context.Context, *client.Delivery) error { stop(); return nil },
				func(o *client.ConsumerOptions) { o.Priorities = true })
		}()
		time.AfterFunc(time.Minute, func() { l.set(false) })
		m := &client.Message{Topic: "t", Body: []byte("early"), Priority: client.PriorityHigh}
		if _, err := c.Producer(client.ProducerOptions{Create: true}).Send(t.Context(), m); err != nil {
			t.Fatal(err)
		}
		if err := <-worked; err != nil || ctx.Err() != context.Canceled {
			t.Errorf("the worker has not got the job: %v", err)
		}
		wantPing(nil)
		h.server.Drop(brokertest.ToClients, protocol.OpHello, 1)
		wantPing(context.DeadlineExceeded)
		c.Close()
		wantPing(client.ErrClosed)
	})
}

func TestConnectingInTheBackgroundShowsMistakes(t *testing.T) {
	if _, err := client.Dial(t.Context(), "127.0.0.1", client.Options{ConnectInBackground: true}); err == nil {
		t.Error("an address without a port was accepted")
	}
	var log logtest.Buffer
	c, err := client.Dial(t.Context(), startSecured(t, []string{"127.0.0.1"}, time.Hour, false).server.TLSAddr().String(), client.Options{
		ConnectInBackground: true, TLS: &tls.Config{}, Logger: slog.New(slog.NewTextHandler(&log, nil)),
	})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	testwait.Until(t, "the log and Ping name the certificate", func() bool {
		_, named := errors.AsType[*client.TLSError](c.Ping(t.Context()))
		return named && strings.Contains(log.String(), "level=ERROR") && strings.Contains(log.String(), "certificate")
	})
}
