package main

import (
	"context"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/testing/testdir"
)

func TestOnlyAnUnfinishedJobRunsAfterARestart(t *testing.T) {
	dir := testdir.New(t)
	for i, start := range []struct {
		send    []string
		want    string
		outcome error
	}{
		{send: []string{"tea"}, want: "tea", outcome: client.ErrPostpone(time.Millisecond)},
		{want: "tea"},
		{send: []string{"coffee"}, want: "coffee"},
	} {
		ctx, stop := context.WithTimeout(t.Context(), time.Minute)
		var got string
		err := run(ctx, dir, start.send, func(_ context.Context, d *client.Delivery) error {
			stop()
			body, _ := d.Body()
			got = string(body)
			return start.outcome
		})
		stop()
		if err != nil || got != start.want {
			t.Fatalf("start %d ran %q with the error %v, want %q", i+1, got, err, start.want)
		}
	}
}
