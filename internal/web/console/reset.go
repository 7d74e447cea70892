package console

import (
	"context"
	"net/url"
	"strings"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/text/timetext"
)

// reset moves a group's position in all topics that it reads. With the parameter "dry", it only reports the effect.
func reset(ctx context.Context, broker *client.Client, q url.Values) (any, error) {
	to, err := readPosition(q.Get("to"))
	if err != nil {
		return nil, err
	}
	list, err := broker.ResetGroup(ctx, q.Get("group"), to, client.ResetOptions{DryRun: q.Get("dry") != ""})
	if err != nil {
		return nil, err
	}
	var again, passed, held, kept, ended uint64
	for _, x := range list {
		again, passed, held = again+x.Again, passed+x.Passed, held+x.Leased
		kept, ended = kept+x.SuspendedKept, ended+x.SuspendedEnded
	}
	return map[string]any{
		"to": to.String(), "again": count(again), "passed": count(passed), "held": count(held),
		"suspended_kept": count(kept), "suspended_ended": count(ended),
	}, nil
}

// readPosition parses "earliest", "latest", a time in UTC, or a duration that means that long ago.
func readPosition(text string) (client.Position, error) {
	switch text = strings.TrimSpace(text); text {
	case "earliest":
		return client.Earliest(), nil
	case "latest":
		return client.Latest(), nil
	}
	at, err := readMoment(timetext.Past, text, time.Now())
	return client.At(at), err
}
