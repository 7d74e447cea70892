package console

import (
	"context"
	"net/url"
	"strings"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/admin/summary"
	"github.com/leasemq/leasemq/internal/text/timetext"
)

// resetPreview is a reset that the page asks about.
type resetPreview struct {
	to     client.Position
	queues []client.ResetQueue
}

// reset moves a group's position in all topics that it reads. With the parameter "dry", it only reports the effect, and
// returns a ticket for it.
func reset(ctx context.Context, broker *client.Client, q url.Values) (any, error) {
	preview, err := ticketOf[resetPreview](q)
	if err != nil {
		return nil, err
	}
	group, dry := q.Get("group"), q.Get("dry") != ""
	if preview != nil && !dry {
		endTicket(q)
		list, err := summary.ResetAsPreviewed(ctx, broker, group, preview.to, client.ResetOptions{}, preview.queues)
		return resetEffect(preview.to, list), err
	}
	to, err := readPosition(q.Get("to"))
	if err != nil {
		return nil, err
	}
	list, err := broker.ResetGroup(ctx, group, to, client.ResetOptions{DryRun: dry})
	effect := resetEffect(to, list)
	if dry && err == nil {
		const jobsPerQueue = 6 // a row takes as much memory as so many ids
		effect["ticket"] = newTicket(&resetPreview{to, list}, uint64(jobsPerQueue*len(list)))
	}
	return effect, err
}

func resetEffect(to client.Position, list []client.ResetQueue) map[string]any {
	var again, passed, held, kept, ended uint64
	for _, x := range list {
		again, passed, held = again+x.Again, passed+x.Passed, held+x.Leased
		kept, ended = kept+x.SuspendedKept, ended+x.SuspendedEnded
	}
	return map[string]any{
		"to": to.String(), "again": count(again), "passed": count(passed), "held": count(held),
		"suspended_kept": count(kept), "suspended_ended": count(ended), "deleted": summary.DeletedMessages(list),
	}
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
