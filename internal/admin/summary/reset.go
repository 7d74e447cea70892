package summary

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/leasemq/leasemq/client"
)

// ErrResetChanged means that a reset was refused, because it would do more than its preview has said.
var ErrResetChanged = errors.New("nothing was done")

// ResetAsPreviewed carries out a reset that a person has confirmed. preview is the result of its dry run.
//
// The latest position means the one of the preview, so jobs that were sent since then are not skipped. If there are such
// jobs, the queues are reset one by one to an offset, which keeps the suspended jobs. It returns ErrResetChanged if that
// would repeat one of those jobs, or if the reset would drop more dead letters than the preview has counted.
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
			return nil, fmt.Errorf("%w: more jobs of %s have died since the question, and the reset would drop them too", ErrResetChanged, group)
		}
		hasGrown = hasGrown || !known || to == client.Latest() && x.Next > before.Next
	}
	if !hasGrown {
		return c.ResetGroup(ctx, group, to, o)
	}
	if to == client.Latest() {
		if preview, err = queuesToSkip(ctx, c, group, dry, preview); err != nil {
			return nil, err
		}
	}
	for _, x := range preview {
		o.Topic, o.Queues = x.Topic, []int{x.Queue}
		rows, err := c.ResetGroup(ctx, group, client.AtOffset(x.Next), o)
		if err != nil {
			return done, err
		}
		for _, row := range rows {
			row.DeletedBefore = x.DeletedBefore
			done = append(done, row)
		}
	}
	return done, nil
}

// queuesToSkip returns the queues of a preview in which no consumer has got a job beyond the previewed position. A reset
// of any other queue would repeat that job, so it is an error if such a queue still has jobs to skip.
func queuesToSkip(
	ctx context.Context, c *client.Client, group string, dry client.ResetOptions, preview []client.ResetQueue,
) (queues []client.ResetQueue, err error) {
	for _, x := range preview {
		dry.Topic, dry.Queues = x.Topic, []int{x.Queue}
		rows, err := c.ResetGroup(ctx, group, client.AtOffset(x.Next), dry)
		switch {
		case err != nil:
			return nil, err
		case !slices.ContainsFunc(rows, func(r client.ResetQueue) bool { return r.Again > 0 }):
			queues = append(queues, x)
		case slices.ContainsFunc(rows, func(r client.ResetQueue) bool { return r.Passed+r.Dead > 0 }):
			return nil, fmt.Errorf("%w: %s has got newer jobs since the question, and the reset would repeat them. "+
				"Pause the group, and reset it again", ErrResetChanged, group)
		}
	}
	return queues, nil
}

// DeletedMessages returns a warning if a reset goes to a time since which messages may have been deleted, and otherwise
// "".
func DeletedMessages(list []client.ResetQueue) string {
	var parts []string
	for _, x := range list {
		if !x.DeletedBefore.IsZero() {
			parts = append(parts, fmt.Sprintf("of %s before %s", x.Topic, client.At(x.DeletedBefore)))
		}
	}
	if len(parts) == 0 {
		return ""
	}
	return "part of that time may be missing, because the broker has deleted messages " + strings.Join(slices.Compact(parts), ", and ")
}
