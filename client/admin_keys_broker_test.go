package client_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
)

// wantLeased checks how many jobs a new session can lease within a second.
func (k *keyedFleet) wantLeased(t *testing.T, want int) {
	t.Helper()
	s, err := k.admin.Register(t.Context(), "group", client.RegisterOptions{})
	if err != nil {
		t.Fatal(err)
	}
	got := 0
	for {
		batch, err := s.Pop(t.Context(), client.PopOptions{Topic: "jobs", Max: 10, Await: time.Second})
		if err != nil {
			t.Fatal(err)
		}
		if got += len(batch.Deliveries); len(batch.Deliveries) == 0 {
			break
		}
	}
	if got != want {
		t.Errorf("%d jobs were leased, want %d", got, want)
	}
}

func TestARateAloneLeavesAKeyTheGroupsLimit(t *testing.T) {
	inKeyedFleet(t, client.GroupOptions{MaxPerKey: 2}, func(t *testing.T, k *keyedFleet) {
		k.send(5, "a")
		if err := k.admin.SetKeyLimit(t.Context(), "group", "a", client.KeyLimit{Rate: 600, RatePer: time.Minute}); err != nil {
			t.Fatal(err)
		}
		k.wantLeased(t, 2)
	})
}

func TestAPauseAndTheLimitsOfAKeyAreIndependent(t *testing.T) {
	inKeyedFleet(t, client.GroupOptions{MaxPerKey: 2}, func(t *testing.T, k *keyedFleet) {
		ctx, c := t.Context(), k.admin
		want := func(err error, state string) {
			t.Helper()
			keys, listErr := c.Keys(ctx, "group")
			if err != nil || listErr != nil || len(keys) != 1 {
				t.Fatal(keys, err, listErr)
			}
			x := keys[0]
			if got := fmt.Sprintf("running %d, own %t, rate %d, paused %t", *x.Limit.Running, x.OwnRunning,
				x.Limit.PerSecond, x.Paused); got != state {
				t.Errorf("the key has %q, want %q", got, state)
			}
		}
		set := func(limit client.KeyLimit) error { return c.SetKeyLimit(ctx, "group", "a", limit) }
		want(set(client.KeyLimit{Running: new(50), PerSecond: 9}), "running 50, own true, rate 9, paused false")
		want(c.PauseKey(ctx, "group", "a"), "running 50, own true, rate 9, paused true")
		want(c.ResumeKey(ctx, "group", "a"), "running 50, own true, rate 9, paused false")
		want(c.PauseKey(ctx, "group", "a"), "running 50, own true, rate 9, paused true")
		want(set(client.KeyLimit{Rate: client.NoKeyLimit}), "running 2, own false, rate -1, paused true")
		k.send(5, "a")
		k.wantLeased(t, 0)
		want(set(client.KeyLimit{Running: new(3)}), "running 3, own true, rate -1, paused false")
		k.wantLeased(t, 3)

		for _, limit := range []client.KeyLimit{
			{}, {Running: new(0)}, {Running: new(-2)}, {PerSecond: client.NoKeyLimit}, {RatePer: time.Minute}, {Rate: 5},
		} {
			if err := set(limit); !errors.Is(err, client.ErrInvalid) {
				t.Errorf("%+v: %v, want ErrInvalid", limit, err)
			}
		}
	})
}
