package summary

import (
	"context"
	"fmt"
	"slices"

	"github.com/leasemq/leasemq/client"
)

// ResetAsPreviewed carries out a reset that a person has confirmed. preview is the result of its dry run.
//
// The latest position means the one of the preview, so jobs that were sent since then are not skipped. If there are such
// jobs, the queues are reset one by one to an offset, which keeps the suspended jobs. The reset is refused if it would drop
// more dead letters than the preview has counted.
func ResetAsPreviewed(
	ctx context.Context, c *client.Client, group string, to client.Position, o client.ResetOptions, preview []client.ResetQueue,
) (done []client.ResetQueue, err error) {
	dry := o
	dry.DryRun = true
	current, err := c.ResetGroup(ctx, group, to, dry)
	if err != nil {
		return nil, err
	}
	type queue struct {
		topic  string
		number int
	}
	previewed := map[queue]client.ResetQueue{}
	for _, x := range preview {
		previewed[queue{x.Topic, x.Queue}] = x
	}
	hasGrown := false
	for _, x := range current {
		before, known := previewed[queue{x.Topic, x.Queue}]
		if x.Dead > before.Dead {
			return nil, fmt.Errorf("nothing was done: more jobs of %s have died since the question, and the reset would drop them too", group)
		}
		hasGrown = hasGrown || !known || to == client.Latest() && x.Next > before.Next
	}
	if !hasGrown {
		return c.ResetGroup(ctx, group, to, o)
	}
	for _, x := range preview {
		o.Topic, o.Queues = x.Topic, []int{x.Queue}
		dry.Topic, dry.Queues = o.Topic, o.Queues
		rows, err := c.ResetGroup(ctx, group, client.AtOffset(x.Next), dry)
		if err != nil {
			return done, err
		}
		// If the consumers have finished all that was to be skipped, a reset would only repeat newer jobs.
		if to == client.Latest() && !slices.ContainsFunc(rows, func(r client.ResetQueue) bool { return r.Passed+r.Dead > 0 || r.Again == 0 }) {
			continue
		}
		if rows, err = c.ResetGroup(ctx, group, client.AtOffset(x.Next), o); err != nil {
			return done, err
		}
		done = append(done, rows...)
	}
	return done, nil
}
