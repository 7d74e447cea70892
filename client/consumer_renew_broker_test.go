package client_test

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/internal/testing/logtest"
	"github.com/leasemq/leasemq/protocol"
)

// A job that takes longer than its lease can last is a failure each time, is tried again after the group's back-off,
// and the log names the rule that ended it.
func TestJobThatOutlivesItsLease(t *testing.T) {
	for _, x := range []struct {
		name        string
		rules       protocol.GroupRules
		o           client.ConsumerOptions
		takes       time.Duration // an attempt, at least
		within      time.Duration // so long there are
		least, most int           // attempts
		rule        string
	}{
		{"max total", protocol.GroupRules{InvisibleMs: 500, MaxTotalMs: 1000}, client.ConsumerOptions{}, 800 * time.Millisecond, 9 * time.Second, 3, 5,
			"the group allows 1s in all (--max-total)"},
		{"max total, as long as a lease", protocol.GroupRules{InvisibleMs: 3000, MaxTotalMs: 3000}, client.ConsumerOptions{}, 2400 * time.Millisecond, 15 * time.Second, 3, 4,
			"the group allows 3s in all (--max-total)"},
		{"max renewals", protocol.GroupRules{InvisibleMs: 1000, MaxInvisibleMs: 60_000, MaxRenewals: 3}, client.ConsumerOptions{}, 80 * time.Second, 2 * time.Minute, 2, 2,
			"the group allows 3 renewals (--max-renewals)"},
		{"no renewals", protocol.GroupRules{}, client.ConsumerOptions{NoRenewals: true}, 25 * time.Second, 2 * time.Minute, 4, 4,
			"leases of 30s are not renewed (ConsumerOptions.NoRenewals)"},
	} {
		t.Run(x.name, func(t *testing.T) {
			inHouse(t, func(t *testing.T, h *house) {
				c, _ := h.process()
				defer c.Close()
				if err := plumbing.CreateGroup(t.Context(), c, "group", x.rules); err != nil {
					t.Fatal(err)
				}
				h.send(c, "jobs", 1)
				var log logtest.Buffer
				x.o.Logger = slog.New(slog.NewTextHandler(&log, nil))
				var last *client.Delivery
				r := start(c, x.o, func(ctx context.Context, d *client.Delivery) error {
					last = d
					began := time.Now()
					<-ctx.Done()
					if took := time.Since(began); took < x.takes && !errors.Is(context.Cause(ctx), client.ErrShutdown) {
						t.Errorf("attempt %d was cancelled after %v", d.Attempt, took)
					}
					return ctx.Err()
				})
				time.Sleep(x.within)
				r.stop(t)
				if n := last.Attempt; n < x.least || n > x.most || last.Failures != n-1 || last.Expiries != 0 {
					t.Errorf("%d attempts, %d failures and %d expiries before the last one", n, last.Failures, last.Expiries)
				}
				if !strings.Contains(log.String(), x.rule) {
					t.Errorf("no line names the rule:\n%s", &log)
				}
			})
		})
	}
}

// A prefetched message is released before it has waited so long that its lease would end during the job.
func TestPrefetchIsNoLongerThanLeasesLast(t *testing.T) {
	for _, x := range []struct {
		name  string
		rules protocol.GroupRules
		o     client.ConsumerOptions
	}{
		{"max total", protocol.GroupRules{MaxTotalMs: 3000}, client.ConsumerOptions{}},
		{"max total, with renewals", protocol.GroupRules{InvisibleMs: 500, MaxTotalMs: 3000}, client.ConsumerOptions{}},
		{"max renewals", protocol.GroupRules{InvisibleMs: 1000, MaxInvisibleMs: 1000, MaxRenewals: 2}, client.ConsumerOptions{}},
		{"no renewals", protocol.GroupRules{InvisibleMs: 3000}, client.ConsumerOptions{NoRenewals: true}},
	} {
		t.Run(x.name, func(t *testing.T) {
			inHouse(t, func(t *testing.T, h *house) {
				const n = 40
				c, _ := h.process()
				defer c.Close()
				if err := plumbing.CreateGroup(t.Context(), c, "group", x.rules); err != nil {
					t.Fatal(err)
				}
				h.send(c, "jobs", n)
				x.o.Prefetch = n - 1
				var begun atomic.Int32
				r := start(c, x.o, func(ctx context.Context, d *client.Delivery) error {
					begun.Add(1)
					select {
					case <-time.After(200 * time.Millisecond):
						return nil
					case <-ctx.Done():
						t.Errorf("message %d is cancelled: %v", d.Offset, context.Cause(ctx))
						return ctx.Err()
					}
				})
				time.Sleep(n*200*time.Millisecond + time.Second)
				if got := r.Stats(); begun.Load() != n || got.Acked != n || got.Returned == 0 || got.Returned > 2*n {
					t.Errorf("%d begun, %+v", begun.Load(), got)
				}
				r.stop(t)
			})
		})
	}
}

// If a handler ignores its context and outlasts its lease, the log names the limiting rule. Its acks are too late, and
// the message is delivered again.
func TestDeafHandlerThatOutlivesItsLease(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		c, _ := h.process()
		defer c.Close()
		if err := plumbing.CreateGroup(t.Context(), c, "group", protocol.GroupRules{InvisibleMs: 500, MaxTotalMs: 1000}); err != nil {
			t.Fatal(err)
		}
		h.send(c, "jobs", 1)
		var log logtest.Buffer
		o := client.ConsumerOptions{Logger: slog.New(slog.NewTextHandler(&log, nil))}
		r := start(c, o, func(context.Context, *client.Delivery) error {
			time.Sleep(3 * time.Second)
			return nil
		})
		time.Sleep(4 * time.Second)
		r.stop(t)
		for _, want := range []string{"is still running", "the group allows 1s in all (--max-total)"} {
			if !strings.Contains(log.String(), want) {
				t.Errorf("no line says %q:\n%s", want, &log)
			}
		}
	})
}
