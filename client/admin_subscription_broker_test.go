package client_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/testing/logtest"
)

// A reset ends the work on what the group holds, and has it come again; its dry run tells how many messages, and does
// nothing.
func TestResetEndsHandlers(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		c, _ := h.process()
		defer c.Close()
		p := c.Producer(client.ProducerOptions{Create: true})
		var sent []time.Time
		for i := range 4 {
			sent = append(sent, time.Now())
			if _, err := p.Send(t.Context(), &client.Message{Topic: "jobs", Key: "one queue", Body: fmt.Append(nil, i)}); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Minute)
		}
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		running, causes, settled := make(chan string, 9), make(chan error, 9), make(chan error, 9)
		again := false
		k := c.Consumer("g", "jobs", client.ConsumerOptions{Create: true, OnSettled: func(_ *client.Delivery, err error) { settled <- err }})
		ended := make(chan error, 1)
		go func() {
			ended <- k.Run(ctx, func(ctx context.Context, d *client.Delivery) error {
				body, _ := d.Body()
				running <- string(body)
				if string(body) != "3" || again {
					return nil
				}
				<-ctx.Done()
				again = true
				causes <- context.Cause(ctx)
				return nil
			})
		}()
		for range 4 {
			<-running
		}
		synctest.Wait()
		to, o := client.At(sent[1]), client.ResetOptions{DryRun: true}
		told, err := c.ResetGroup(t.Context(), "g", to, o)
		var sum client.ResetQueue
		for _, x := range told {
			sum.Again += x.Again
			sum.Passed += x.Passed
			sum.Leased += x.Leased
		}
		if err != nil || len(told) != 8 || sum != (client.ResetQueue{Again: 3, Leased: 1}) {
			t.Fatalf("a dry run: %+v, %v", told, err)
		}
		if len(causes)+len(running) != 0 {
			t.Error("a dry run did something")
		}
		o.DryRun = false
		if did, err := c.ResetGroup(t.Context(), "g", to, o); err != nil || fmt.Sprint(did) != fmt.Sprint(told) {
			t.Errorf("the reset: %+v, %v", did, err)
		}
		if err := <-causes; !errors.Is(err, client.ErrReleased) || !errors.Is(err, client.ErrLeaseLost) {
			t.Errorf("the handler was cancelled for: %v", err)
		}
		for _, want := range []string{"1", "2", "3"} {
			if got := <-running; got != want {
				t.Errorf("%q comes again, want %q", got, want)
			}
		}
		var refused int
		for range 7 {
			if err := <-settled; err != nil {
				refused++
			}
		}
		if refused != 1 {
			t.Errorf("%d acks were refused", refused)
		}
		stop()
		if err := <-ended; err != nil {
			t.Error(err)
		}
		for name, x := range map[string]struct {
			to   client.Position
			o    client.ResetOptions
			want error
		}{
			"nowhere":               {client.Position{}, client.ResetOptions{}, client.ErrInvalid},
			"an offset of no topic": {client.AtOffset(1), client.ResetOptions{}, client.ErrInvalid},
			"no such queue":         {client.Latest(), client.ResetOptions{Queues: []int{8}}, client.ErrInvalid},
			"the future":            {client.At(time.Now().Add(time.Hour)), client.ResetOptions{}, client.ErrInvalid},
			"no such topic":         {client.Latest(), client.ResetOptions{Topic: "none"}, client.ErrTopicNotFound},
		} {
			if _, err := c.ResetGroup(t.Context(), "g", x.to, x.o); !errors.Is(err, x.want) {
				t.Errorf("%s: %v", name, err)
			}
		}
	})
}

// Latest means the time at which the group was created. A consumer's StartAt overrides it.
func TestGroupsThatBeginElsewhere(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		c, _ := h.process()
		defer c.Close()
		p := c.Producer(client.ProducerOptions{Create: true})
		send := func(body string) {
			t.Helper()
			if _, err := p.Send(t.Context(), &client.Message{Topic: "jobs", Body: []byte(body)}); err != nil {
				t.Fatal(err)
			}
		}
		begin := time.Now()
		send("before")
		for _, name := range []string{"latest", "earlier"} {
			if err := c.CreateGroupWith(t.Context(), name, client.GroupOptions{From: client.Latest()}); err != nil {
				t.Fatal(err)
			}
		}
		send("after")
		time.Sleep(time.Hour)
		for group, x := range map[string]struct {
			o    client.PopOptions
			want int
		}{"latest": {client.PopOptions{}, 1}, "earlier": {client.PopOptions{StartAt: begin}, 2}} {
			s, err := c.Register(t.Context(), group, client.RegisterOptions{})
			if err != nil {
				t.Fatal(err)
			}
			x.o.Topic, x.o.Max = "jobs", 10
			if b, err := s.Pop(t.Context(), x.o); err != nil || len(b.Deliveries) != x.want {
				t.Errorf("%s: %+v, %v", group, b, err)
			}
		}
	})
}

// A worker that asks for more tags than the group's filter has says so in its log, once, and works.
func TestWorkerWithMoreTags(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		c, _ := h.process()
		defer c.Close()
		var lines logtest.Buffer
		handled := make(chan string, 9)
		work := func(tags ...string) (stop func() error) {
			ctx, cancel := context.WithCancel(t.Context())
			ended := make(chan error, 1)
			k := c.Consumer("g", "jobs", client.ConsumerOptions{Create: true, FilterTags: tags, Logger: slog.New(slog.NewTextHandler(&lines, nil))})
			go func() {
				ended <- k.Run(ctx, func(_ context.Context, d *client.Delivery) error {
					handled <- d.Tag()
					return nil
				})
			}()
			synctest.Wait()
			return func() error { cancel(); return <-ended }
		}
		second := work("a", "b")
		if _, err := c.SetFilter(t.Context(), "g", "jobs", client.FilterOptions{Tags: []string{"a"}}); err != nil {
			t.Fatal(err)
		}
		p := c.Producer(client.ProducerOptions{})
		for _, tag := range []string{"b", "a", "b"} {
			if _, err := p.Send(t.Context(), &client.Message{Topic: "jobs", Tag: tag, Body: []byte("x")}); err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(time.Minute)
		if len(handled) != 1 || <-handled != "a" {
			t.Error("it gets what the filter leaves out")
		}
		const said = "is narrower than"
		if n := strings.Count(lines.String(), said); n != 1 {
			t.Errorf("it says %d times that the filter %s:\n%s", n, said, lines.String())
		}
		if x, err := c.SetFilter(t.Context(), "g", "jobs", client.FilterOptions{Tags: []string{"b", "a"}}); err != nil || *x != (client.FilterChange{Changed: true, Skipped: 2}) {
			t.Errorf("%+v, %v", x, err)
		}
		if _, err := p.Send(t.Context(), &client.Message{Topic: "jobs", Tag: "b", Body: []byte("x")}); err != nil {
			t.Fatal(err)
		}
		if got := <-handled; got != "b" {
			t.Errorf("%q comes", got)
		}
		if err := second(); err != nil {
			t.Error(err)
		}
		if err := work("a")(); err != nil {
			t.Errorf("a worker with some of the filter's tags: %v", err)
		}
	})
}
