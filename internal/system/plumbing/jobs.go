package plumbing

import (
	"context"
	"errors"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/protocol"
)

// CheckWait returns the error that Client.Wait would return for any job of a topic and a group, so that a sender can find out
// before it stores a message. group may be empty, as in client.JobRef. A missing topic is not an error, because the send may
// create it.
func CheckWait(ctx context.Context, c *client.Client, topic, group string) error {
	// The broker checks the rights and the group before it searches for the message. No message has this id, because
	// records are aligned.
	_, err := clienthook.Of(c).PollJob(ctx, client.JobRef{Topic: topic, Group: group, ID: client.MessageID(codec.NewMessageID(1, 1<<52-1))}, 0)
	switch missingTopic := errors.Is(err, client.ErrTopicNotFound); {
	case missingTopic && group != "":
		g, err := c.ShowGroup(ctx, group)
		if err == nil && g.Rules.Assigned {
			err = &client.StatusError{Op: client.Op(protocol.OpWait), Status: client.StatusGroupModeConflict,
				Message: "the group " + group + " has assigned queues, so its jobs cannot be waited for"}
		}
		return err
	case missingTopic, errors.Is(err, client.ErrMessageNotFound):
		return nil
	}
	return err
}

// HasRoomFor reports whether the given properties can be added to m within the limits on their number and size.
func HasRoomFor(m *client.Message, more ...client.Property) bool {
	return clienthook.Of[*client.Producer](nil).HasRoomFor(m, more)
}

// StepChange is one operation on the steps of a job.
type StepChange = clienthook.StepChange[client.Message]

// OriginOfResult returns what the result of a job remembers of its message. ok is false if the job has no result, or if
// its worker has sent no origin. group may be empty, as in client.JobRef.
func OriginOfResult(
	ctx context.Context, c *client.Client, topic, group string, id client.MessageID,
) (origin protocol.Origin, ok bool, err error) {
	r, a := protocol.WaitRequest{MessageID: id, Topic: topic, Group: group}, protocol.WaitAnswer{}
	if err := clienthook.Of(c).Call(ctx, protocol.OpWait, r.Validate(), &r, &a); err != nil {
		return origin, false, err
	}
	origin, ok = protocol.ParseOrigin(a.Origin)
	return origin, ok, nil
}

// ListRunning returns what the holder of a job has reported about its running steps.
func ListRunning(
	ctx context.Context, c *client.Client, r protocol.ListRunningRequest,
) (answer protocol.ListRunningAnswer, err error) {
	err = clienthook.Of(c).Call(ctx, protocol.OpListRunning, r.Validate(), &r, &answer)
	return answer, err
}
