package admin

import (
	"context"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/protocol"
)

// PauseSchedule stops the ticks of a schedule until ResumeSchedule. The pause survives PutSchedule. The user needs the
// right to manage the schedule's topic. The result is false if the schedule was already paused.
//
// Errors: ErrScheduleNotFound; ErrOutcomeUnknown if the answer was lost, in which case the call can be repeated.
func PauseSchedule(ctx context.Context, c *client.Client, name string) (changed bool, err error) {
	a, err := changeSchedule(ctx, c, protocol.PauseSchedule, name)
	return a.Changed, err
}

// ResumeSchedule ends a pause. Ticks that fell into the pause are not sent. The result is false if the schedule was not
// paused. Rights and errors are those of PauseSchedule.
func ResumeSchedule(ctx context.Context, c *client.Client, name string) (changed bool, err error) {
	a, err := changeSchedule(ctx, c, protocol.ResumeSchedule, name)
	return a.Changed, err
}

// ResetSchedule lets a schedule continue from now after the broker's clock was ahead by mistake. Ticks that were sent
// too early are sent again when their time comes. The result is false if the schedule was not ahead of the clock. Rights
// and errors are those of PauseSchedule.
func ResetSchedule(ctx context.Context, c *client.Client, name string) (changed bool, err error) {
	a, err := changeSchedule(ctx, c, protocol.ResetSchedule, name)
	return a.Changed, err
}

// RunSchedule sends the message of a schedule now, even if the schedule is paused or its previous job is open. The
// message's Tick is the current time. The schedule's ticks and counts do not change, and SkipIfOpen ignores the job.
// The user needs the right to manage the schedule's topic.
//
// Errors: ErrScheduleNotFound; ErrOutcomeUnknown if the answer was lost, in which case the message may have been sent.
func RunSchedule(ctx context.Context, c *client.Client, name string) (client.MessageID, error) {
	a, err := changeSchedule(ctx, c, protocol.RunSchedule, name)
	return a.MessageID, err
}

func changeSchedule(
	ctx context.Context, c *client.Client, change protocol.ScheduleChange, name string,
) (a protocol.ChangeScheduleAnswer, err error) {
	r := protocol.ChangeScheduleRequest{Change: change, Name: name}
	err = call(ctx, c, protocol.OpChangeSchedule, r.Validate(), &r, &a)
	return a, err
}
