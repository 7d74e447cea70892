package client

import (
	"context"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// DelayedID identifies a delayed message for Recall and Reschedule. SendResult.Delayed returns it.
//
// String returns its text form, which is also used in JSON, logs and flags. ParseDelayedID parses that form.
type DelayedID struct {
	Handle uint64
	ID     MessageID
}

// String returns the id as 43 characters.
func (d DelayedID) String() string { return fmt.Sprintf("%016x-%s", d.Handle, d.ID) }

// ParseDelayedID parses the result of DelayedID.String. Its error matches ErrInvalid.
func ParseDelayedID(s string) (d DelayedID, err error) {
	if err = d.UnmarshalText([]byte(s)); err == nil && d.Handle == 0 {
		return DelayedID{}, notDelayedID(s)
	}
	return d, err
}

func notDelayedID(s string) error {
	return fmt.Errorf("%w: %q is not the id of a delayed message, such as "+
		"195498030000002a-6553f100-0000000000000f80", ErrInvalid, s)
}

// MarshalText returns the same text as String.
func (d DelayedID) MarshalText() ([]byte, error) { return []byte(d.String()), nil }

// UnmarshalText parses the result of String. It also accepts a Handle of 0, which identifies no message.
func (d *DelayedID) UnmarshalText(text []byte) error {
	left, right, _ := strings.Cut(string(text), "-")
	handle, err := hex.DecodeString(left)
	if err != nil || len(handle) != 8 {
		return notDelayedID(string(text))
	}
	id, err := codec.ParseMessageID(right)
	if err != nil {
		return notDelayedID(string(text))
	}
	*d = DelayedID{binary.BigEndian.Uint64(handle), MessageID(id)}
	return nil
}

// UnmarshalJSON accepts the text form, or an object with the fields Handle and ID.
func (d *DelayedID) UnmarshalJSON(b []byte) error {
	if len(b) > 0 && b[0] == '"' {
		var s string
		if err := json.Unmarshal(b, &s); err != nil {
			return err
		}
		return d.UnmarshalText([]byte(s))
	}
	type object DelayedID // without these methods
	return json.Unmarshal(b, (*object)(d))
}

// Recall and Reschedule return these errors for a single message. Test for them with errors.Is.
var (
	// ErrAlreadyDelivered means that the message was already due and is in its queue. A *DeliveredError has the time
	// and position.
	ErrAlreadyDelivered = errors.New("leasemq: already delivered")
	// ErrNotPending means that the message was already recalled, rescheduled or replaced, or that its topic was
	// purged or deleted.
	ErrNotPending = errors.New("leasemq: not pending any more")
	// ErrHandleNotFound means that the delayed message never existed, or that the broker no longer remembers it.
	ErrHandleNotFound = errors.New("leasemq: no such delayed message")
)

// DeliveredError reports that a delayed message became due before it could be recalled or rescheduled. It matches
// ErrAlreadyDelivered.
type DeliveredError struct {
	Topic  string
	Queue  int
	Offset uint64
	At     time.Time // by the broker's clock
}

func (e *DeliveredError) Error() string {
	return fmt.Sprintf("leasemq: already delivered at %s, to queue %d of topic %s, offset %d", e.At.Format(time.RFC3339Nano), e.Queue, e.Topic, e.Offset)
}

func (e *DeliveredError) Is(target error) bool { return target == ErrAlreadyDelivered }

// Recall cancels a delayed message that is not due yet. If it returns nil, the message is never delivered; the recall
// is as durable as a send. If the answer is lost, the error is ErrOutcomeUnknown. A second Recall then returns
// ErrNotPending if the first one succeeded.
func (p *Producer) Recall(ctx context.Context, topic string, id DelayedID) error {
	errs, err := recall(ctx, p.link, topic, []DelayedID{id})
	if err != nil {
		return err
	}
	return errs[0]
}

// recall cancels up to 1,024 delayed messages of a topic, and returns a result for each; see Producer.Recall. The batch
// is not atomic.
func (c *Client) recall(ctx context.Context, topic string, ids ...DelayedID) ([]error, error) {
	return recall(ctx, c.link, topic, ids)
}

func recall(ctx context.Context, l *link, topic string, ids []DelayedID) ([]error, error) {
	request := protocol.RecallRequest{Topic: topic}
	for _, id := range ids {
		request.Entries = append(request.Entries, protocol.DelayRef{Handle: id.Handle, MessageID: id.ID})
	}
	if err := request.Validate(); err != nil {
		return nil, refused(protocol.OpRecall, err)
	}
	var answer protocol.DelayAnswer
	if err := delayCall(ctx, l, protocol.OpRecall, &request, &answer, len(ids)); err != nil {
		return nil, err
	}
	errs := make([]error, len(ids))
	for i := range errs {
		errs[i] = delayError(protocol.OpRecall, topic, &answer.Results[i])
	}
	return errs, nil
}

// Rescheduled is the result of Client.Reschedule.
type Rescheduled struct {
	ID  DelayedID // the new delayed id, which replaces the old one
	Due time.Time // the new due time, by the broker's clock
}

// Reschedule changes the due time of a delayed message that is not due yet. The message becomes due after delay, or at
// the time at if delay is 0. A negative delay or a time in the past means now.
func (c *Client) Reschedule(ctx context.Context, topic string, id DelayedID, delay time.Duration, at time.Time) (Rescheduled, error) {
	m := Message{Delay: delay, DeliverAt: at}
	deliverAt, calendar, err := m.deliverAt(protocol.OpReschedule)
	if err != nil {
		return Rescheduled{}, err
	}
	request := protocol.RescheduleRequest{Topic: topic, Entries: []protocol.RescheduleEntry{
		{Handle: id.Handle, MessageID: id.ID, Calendar: calendar, DeliverAt: deliverAt},
	}}
	if err := request.Validate(); err != nil {
		return Rescheduled{}, refused(protocol.OpReschedule, err)
	}
	var answer protocol.DelayAnswer
	if err := delayCall(ctx, c.link, protocol.OpReschedule, &request, &answer, 1); err != nil {
		return Rescheduled{}, err
	}
	r := &answer.Results[0]
	if err := delayError(protocol.OpReschedule, topic, r); err != nil {
		return Rescheduled{}, err
	}
	return Rescheduled{DelayedID{r.Handle, id.ID}, time.UnixMilli(int64(r.AtMs))}, nil
}

// delayCall performs a request, and checks that the answer has n results.
func delayCall(ctx context.Context, l *link, op protocol.Opcode, request protocol.Body, answer *protocol.DelayAnswer, n int) error {
	if err := l.roundTrip(ctx, op, 0, request, answer); err != nil {
		return err
	}
	if len(answer.Results) != n {
		return fmt.Errorf("leasemq: invalid answer from the broker: %d results for %d entries", len(answer.Results), n)
	}
	return nil
}

func delayError(op protocol.Opcode, topic string, r *protocol.DelayResult) error {
	switch r.Status {
	case protocol.OK:
		return nil
	case protocol.AlreadyDelivered:
		return &DeliveredError{Topic: topic, Queue: int(r.Queue), Offset: r.Offset, At: time.UnixMilli(int64(r.AtMs))}
	case protocol.Unreadable:
		return &StatusError{Op: Op(op), Status: Status(r.Status), Message: "the broker cannot read the message, so it is unchanged; a retry may succeed"}
	}
	return &StatusError{Op: Op(op), Status: Status(r.Status)}
}

// PeekDelayed reads a message that is still delayed, without changing it. Its Offset is 0, because it has no place in
// its queue yet.
//
// Errors: ErrNotPending if the topic has no such delayed message, also after the message has become ready or was
// recalled or rescheduled; ErrTopicNotFound.
func (c *Client) PeekDelayed(ctx context.Context, topic string, id DelayedID) (*StoredMessage, error) {
	request := protocol.PeekDelayedRequest{Handle: id.Handle, MessageID: id.ID, Topic: topic}
	if err := request.Validate(); err != nil {
		return nil, refused(protocol.OpPeekDelayed, err)
	}
	var answer protocol.PeekDelayedAnswer
	if err := c.link.roundTripAliased(ctx, protocol.OpPeekDelayed, &request, &answer); err != nil {
		return nil, err
	}
	m := new(StoredMessage)
	if m.read(protocol.OpPeekDelayed, topic, answer.Record); m.err != nil {
		return nil, m.err
	}
	return m, nil
}
