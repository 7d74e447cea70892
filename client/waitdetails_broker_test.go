package client_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/protocol"
)

func TestAnAbandonedWaitIsFreedAtOnce(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		shop, root := h.shopWithLimits(client.UserLimit{Number: protocol.LimitUnderWay, Value: 3})
		defer shop.Close()
		defer root.Close()
		job := sendJob(t, root, client.Message{})
		for i := range 5 {
			ctx, cancel := context.WithCancel(t.Context())
			time.AfterFunc(time.Second, cancel)
			if _, err := shop.Wait(ctx, job); !errors.Is(err, context.Canceled) {
				t.Fatal(err)
			}
			time.Sleep(100 * time.Millisecond)
			if n := statOf(t, root, "waits_parked"); n != 0 {
				t.Fatalf("%d requests still wait after %d callers have left", n, i+1)
			}
		}
		if n := statOf(t, root, "user_limit_refusals_under_way"); n != 0 {
			t.Errorf("%d requests were throttled", n)
		}
	})
}

func TestFollowingAJobDoesNotUseUpTheRateOfItsUser(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		shop, root := h.shopWithLimits(client.UserLimit{Number: protocol.LimitRequests, Value: 5})
		defer shop.Close()
		defer root.Close()
		job := sendJob(t, root, client.Message{})
		s, d := popJob(t, root, "g")
		f := follow(t, shop, job)
		for range 100 {
			mustSucceed(t, d.Emit([]byte("x")))
			time.Sleep(30 * time.Millisecond)
		}
		sendJob(t, shop, client.Message{})
		if n := statOf(t, root, "user_limit_refusals_requests"); n != 0 {
			t.Errorf("%d requests were throttled", n)
		}
		ackWith(t, s, d, "whole")
		f.returns(t, "whole")
		f.shows(t, strings.Repeat("x", 100), 0)
	})
}

func TestEmitCountsAsProgressAfterTheOutputIsCut(t *testing.T) {
	for name, first := range map[string]int{"at the limit": client.MaxOutputBytes, "beyond it": client.MaxOutputBytes + 1} {
		t.Run(name, func(t *testing.T) {
			withClient(t, func(t *testing.T, h *house, c *client.Client) {
				h.createJobs(c, client.GroupOptions{Stalled: 5 * time.Second, OnStalled: client.OnStalledRelease})
				job := sendJob(t, c, client.Message{})
				s, d := popJob(t, c, "g")
				_ = d.Emit(make([]byte, first))
				for range 20 {
					time.Sleep(time.Second)
					if err := d.Emit([]byte("x")); !errors.Is(err, client.ErrTooLarge) {
						t.Fatal(err)
					}
					if groups, err := c.StalledConsumers(t.Context()); err != nil || len(groups) > 0 {
						t.Fatalf("stalled: %v, %v", groups, err)
					}
				}
				ackWith(t, s, d, "whole")
				follow(t, c, job).returns(t, "whole")
			})
		})
	}
}
