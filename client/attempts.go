package client

import (
	"context"
	"fmt"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// AttemptEnd says how an attempt at a message ended.
type AttemptEnd string

const (
	// AttemptFailed: its handler returned an error.
	AttemptFailed AttemptEnd = "failed"
	// AttemptRejected: its handler said that it is in vain to try again.
	AttemptRejected AttemptEnd = "rejected"
	// AttemptExpired: its lease ended by time.
	AttemptExpired AttemptEnd = "expired"
	// AttemptLost: the session of its consumer was lost.
	AttemptLost AttemptEnd = "lost"
	// AttemptLate: it did not begin, since the message was not worth it any more.
	AttemptLate AttemptEnd = "late"
	// AttemptTaken: somebody released its lease (Client.ReleaseLease), or the broker, as its consumer was stalled: then
	// there is an error text.
	AttemptTaken AttemptEnd = "released"
	// AttemptUnknown: nothing is kept of it.
	AttemptUnknown AttemptEnd = "unknown"
)

// Attempt is one attempt at a message.
type Attempt struct {
	End        AttemptEnd
	Number     int           // 1: the first one; it begins anew when a dead letter is retried
	Ran        time.Duration // how long its lease has run
	EndedAt    time.Time
	SessionID  uint64
	ConsumerID string
	Error      string // up to 255 bytes; empty: there was no text
}

// AttemptHistory is what the broker keeps of a group's work on one message.
type AttemptHistory struct {
	Attempts   []Attempt // the last 16, the newest first, without those that were given back uncounted
	Checkpoint []byte    // what a holder left for the next one
}

// ShowAttempts tells how a group's attempts at a message have ended, as long as the group has not settled it.
// FindMessage has the place of the message.
//
// Errors: ErrGroupNotFound, ErrTopicNotFound; ErrUnsupported from a broker that is older than this call.
func (c *Client) ShowAttempts(ctx context.Context, group, topic string, queue int, offset uint64) (*AttemptHistory, error) {
	if queue < 0 || queue >= protocol.MaxQueuesPerTopic {
		return nil, invalid(protocol.OpShowAttempts, "queue %d, 0 to %d are legal", queue, protocol.MaxQueuesPerTopic-1)
	}
	request := protocol.ShowAttemptsRequest{Group: group, Topic: topic, Queue: uint16(queue), Offset: offset}
	if err := request.Validate(); err != nil {
		return nil, refused(protocol.OpShowAttempts, err)
	}
	var answer protocol.ShowAttemptsAnswer
	if err := c.link.whole(ctx, protocol.OpShowAttempts, &request, &answer); err != nil {
		return nil, err
	}
	h := &AttemptHistory{Checkpoint: answer.Checkpoint}
	for i := range answer.Attempts {
		x := &answer.Attempts[i]
		h.Attempts = append(h.Attempts, Attempt{
			End: attemptEndOf(x.End), Number: int(x.Number), Ran: time.Duration(x.RanMs) * time.Millisecond,
			EndedAt: time.UnixMilli(int64(x.EndedMs)), SessionID: x.Session, ConsumerID: x.ConsumerID, Error: x.Error,
		})
	}
	return h, nil
}

// attemptEnds has what a kind of error can be besides a fingerprint.
var attemptEnds = map[protocol.AttemptEnd]AttemptEnd{
	0: AttemptUnknown, protocol.AttemptFailed: AttemptFailed, protocol.AttemptRejected: AttemptRejected,
	protocol.AttemptExpired: AttemptExpired, protocol.AttemptLost: AttemptLost, protocol.AttemptTooLate: AttemptLate,
	protocol.AttemptTaken: AttemptTaken,
}

func attemptEndOf(e protocol.AttemptEnd) AttemptEnd {
	if end, known := attemptEnds[e]; known {
		return end
	}
	return AttemptEnd(fmt.Sprint("end ", uint8(e))) // of a newer broker
}

// isEnd tells whether k is the kind of errors without a text.
func isEnd(k ErrorKind) bool {
	for _, end := range attemptEnds {
		if ErrorKind(end) == k {
			return true
		}
	}
	return false
}
