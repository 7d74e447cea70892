package main

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
)

// eventually calls ask until it returns no error, and fails the test if that takes longer than most. The pauses grow
// from 1 ms to 50 ms, so that a quick event is seen soon and a slow one costs little CPU time.
func eventually(t *testing.T, most time.Duration, what string, ask func() error) {
	t.Helper()
	end := time.Now().Add(most)
	for pause := time.Millisecond; ; pause = min(2*pause, 50*time.Millisecond) {
		late := time.Now().After(end) // before the call, so that the last attempt begins after the limit
		err := ask()
		if err == nil {
			return
		}
		if late {
			t.Fatalf("timed out after %v waiting for: %s: %v", most, what, err)
		}
		time.Sleep(pause)
	}
}

// await waits until a condition holds.
func await(t *testing.T, what string, holds func() bool) {
	t.Helper()
	eventually(t, patience, what, func() error {
		if !holds() {
			return errors.New("not yet")
		}
		return nil
	})
}

// awaitText waits until the text that get returns contains want.
func awaitText(t *testing.T, want string, get func() string) {
	t.Helper()
	eventually(t, patience, fmt.Sprintf("the text %q", want), func() error {
		if text := get(); !strings.Contains(text, want) {
			return fmt.Errorf("got %q", text)
		}
		return nil
	})
}

// statOf returns one of the broker's metrics.
func statOf(t *testing.T, c *client.Client, name string) uint64 {
	t.Helper()
	stats, err := c.Stats(within(t))
	i := slices.IndexFunc(stats, func(s client.Stat) bool { return s.Name == name })
	if i < 0 {
		t.Fatalf("the broker does not report %s: %v", name, err)
	}
	return stats[i].Value
}

// awaitStat waits until one of the broker's metrics has a value.
func awaitStat(t *testing.T, c *client.Client, name string, want uint64) {
	t.Helper()
	eventually(t, patience, fmt.Sprintf("%s is %d", name, want), func() error {
		if got := statOf(t, c, name); got != want {
			return fmt.Errorf("it is %d", got)
		}
		return nil
	})
}
