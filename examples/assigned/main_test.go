package main

import (
	"fmt"
	"testing"

	"github.com/leasemq/leasemq/client"
)

func TestCountsNewMessagesAtReusedOffsets(t *testing.T) {
	t.Chdir(t.TempDir())
	for i, step := range []struct {
		epoch            uint32
		position, offset uint64
		want             int
	}{
		{1, 100, 0, 1}, {1, 200, 1, 2}, {1, 300, 2, 3},
		{1, 200, 1, 3}, {1, 300, 2, 3}, // redelivered
		{1, 100, 0, 3}, {2, 200, 1, 4}, // restored from a backup that has only offset 0
		{2, 200, 1, 4}, {2, 300, 2, 5},
		{2, 900, 0, 6}, // the topic was deleted and created again
	} {
		d := new(client.Delivery)
		d.Offset = step.offset
		if err := d.ID.UnmarshalText(fmt.Appendf(nil, "%08x-%016x", step.epoch, step.position)); err != nil {
			t.Fatal(err)
		}
		if err := count(t.Context(), d); err != nil {
			t.Fatal(err)
		}
		if s, err := load("clicks-0.json"); err != nil || s.Keys[""] != step.want {
			t.Fatalf("step %d: %+v, %v; want a count of %d", i, s, err, step.want)
		}
	}
}
