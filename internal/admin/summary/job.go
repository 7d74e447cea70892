package summary

import (
	"context"
	"errors"
	"fmt"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/clienthook"
)

// ExplainNotFound returns err, which is the error of a lookup of the message id, or nil. If the message was not found, it
// adds what the broker still knows of the job, because a result or an ending can outlive its message.
func ExplainNotFound(ctx context.Context, c *client.Client, id client.MessageID, err error) error {
	return ExplainJobNotFound(ctx, c, client.JobRef{ID: id}, err, fmt.Sprintf("'leasemq message wait %s' prints", id))
}

// ExplainJobNotFound is like ExplainNotFound. howToRead is the subject and the verb before the words "its result".
func ExplainJobNotFound(ctx context.Context, c *client.Client, ref client.JobRef, err error, howToRead string) error {
	if !errors.Is(err, client.ErrMessageNotFound) {
		return err
	}
	switch job, unknown := clienthook.Of(c).PollJob(ctx, ref, 0); {
	case unknown != nil:
	case job.HasResult:
		return fmt.Errorf("%w: the message was deleted, but the job is done, and %s its result", err, howToRead)
	case job.Ending == client.EndingDone, job.Ending == client.EndingDropped:
		return fmt.Errorf("%w: the message was deleted, and the job is %s", err, job.Ending)
	}
	return err
}

// FailuresBeforeRetry returns how many failed attempts in history are not part of job.Failures, because the job was
// retried as a dead letter after them. history may be nil.
func FailuresBeforeRetry(job *client.JobStatus, history *client.AttemptHistory) int {
	if history == nil || job.CountsUnknown {
		return 0
	}
	// A new step resets the failures too, but only a retry restarts the numbers of attempts.
	next := job.Attempt + 1
	if job.State == client.JobRunning || job.Ending == client.EndingDone { // history lacks the newest attempt
		next = job.Attempt
	}
	listed, earlier, retried := 0, 0, false
	for _, x := range history.Attempts {
		retried, next = retried || x.Number >= next, x.Number
		if x.End == client.AttemptFailed || x.End == client.AttemptRejected {
			if listed++; retried {
				earlier++
			}
		}
	}
	return min(earlier, max(listed-job.Failures, 0))
}
