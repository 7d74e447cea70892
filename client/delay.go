package client

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// MaxDelay is how far ahead a message may be delayed.
const MaxDelay = protocol.MaxDelayMs * time.Millisecond

// delayLevels are what Message.DelayLevel stands for, from 1 on.
var delayLevels = [...]time.Duration{
	time.Second, 5 * time.Second, 10 * time.Second, 30 * time.Second,
	time.Minute, 2 * time.Minute, 3 * time.Minute, 4 * time.Minute, 5 * time.Minute, 6 * time.Minute, 7 * time.Minute, 8 * time.Minute,
	9 * time.Minute, 10 * time.Minute, 20 * time.Minute, 30 * time.Minute, time.Hour, 2 * time.Hour,
}

// DelayLevels is how many levels Message.DelayLevel has: 1 to 18.
const DelayLevels = len(delayLevels)

// Delayed names the message to Recall and Reschedule. ok is false if it was visible at once.
func (r *SendResult) Delayed() (id DelayedID, ok bool) {
	return DelayedID{r.Handle, r.ID}, r.Handle != 0
}

// Errors of Recall and Reschedule, to be found with errors.Is. They are about one message.
var (
	// ErrAlreadyDelivered: too late, the message has become visible. A *DeliveredError says when and where.
	ErrAlreadyDelivered = errors.New("leasemq: already delivered")
	// ErrNotPending: the message was recalled or rescheduled before, or its topic was emptied or deleted.
	ErrNotPending = errors.New("leasemq: not pending any more")
	// ErrHandleNotFound: there is no such delayed message, or it was over so long ago that nothing is known of it.
	ErrHandleNotFound = errors.New("leasemq: no such delayed message")
)

// DeliveredError says that a message became visible before it could be taken back. errors.Is finds ErrAlreadyDelivered.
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

// Recall takes a delayed message back that is not visible yet. With a nil error it never will be; that is as durable as the broker's policy
// says. If its answer is lost with the connection the error is ErrOutcomeUnknown: a second Recall then gives ErrNotPending if the first one
// was carried out.
func (p *Producer) Recall(ctx context.Context, topic string, id DelayedID) error {
	errs, err := recall(ctx, p.link, topic, []DelayedID{id})
	if err != nil {
		return err
	}
	return errs[0]
}

// Recall takes back several messages of a topic, up to 1,024, and has a result for each; see Producer.Recall. A batch is not atomic.
func (c *Client) Recall(ctx context.Context, topic string, ids ...DelayedID) ([]error, error) {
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

// Rescheduled is the outcome of Client.Reschedule.
type Rescheduled struct {
	ID  DelayedID // the message's new name: the old one is void
	Due time.Time // when it becomes visible, by the broker's clock
}

// Reschedule has a delayed message that is not visible yet become visible at another time: after delay from now, or, if that is 0, at a calendar time. A
// time that is over is now.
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

// delayCall makes a call with a result for each of n entries.
func delayCall(ctx context.Context, l *link, op protocol.Opcode, request protocol.Body, answer *protocol.DelayAnswer, n int) error {
	if err := l.simple(ctx, op, 0, request, answer); err != nil {
		return err
	}
	if len(answer.Results) != n {
		return fmt.Errorf("leasemq: broken answer of the broker: %d results for %d entries", len(answer.Results), n)
	}
	return nil
}

func delayError(op protocol.Opcode, topic string, r *protocol.DelayResult) error {
	switch r.Status {
	case protocol.OK:
		return nil
	case protocol.AlreadyDelivered:
		return &DeliveredError{Topic: topic, Queue: int(r.Queue), Offset: r.Offset, At: time.UnixMilli(int64(r.AtMs))}
	}
	return &StatusError{Op: op, Status: r.Status}
}

// DelayedInfo is one pending message, as Client.ListDelayed gives it.
type DelayedInfo struct {
	ID       DelayedID
	Queue    int
	Due      time.Time
	Calendar bool // due by the broker's wall clock, wherever that is set; else after a time that no clock setting changes
	BornAt   time.Time
	Bytes    int // of its record
	Key      string
}

// ListDelayed lists up to most (1 to 1,024) pending messages of a topic that are due from a time on, the first due first; the zero time: from
// the beginning. pending is how many the topic has in all. DelayedPages goes on behind them.
func (c *Client) ListDelayed(ctx context.Context, topic string, from time.Time, most int) (list []DelayedInfo, pending uint64, err error) {
	p := c.DelayedPages(topic, from)
	list, err = p.Next(ctx, most)
	return list, p.Pending, err
}

// DelayedPages goes through the pending messages of a topic. It belongs to one goroutine.
type DelayedPages struct {
	// Pending is how many the topic had in all when Next was called last.
	Pending uint64

	c       *Client
	request protocol.ListDelayedRequest
	over    bool
}

// DelayedPages begins a list of the pending messages of a topic that are due from a time on, the first due first; the
// zero time: from the beginning.
func (c *Client) DelayedPages(topic string, from time.Time) *DelayedPages {
	p := &DelayedPages{c: c, request: protocol.ListDelayedRequest{Topic: topic}}
	if !from.IsZero() {
		p.request.FromMs = uint64(max(from.UnixMilli(), 0))
	}
	return p
}

// DelayedMark is a place in the list of the pending messages of a topic, for a program that keeps no DelayedPages from
// one page to the next.
type DelayedMark struct {
	Due    time.Time // of the last message before it
	Behind uint64    // tells it from others that are due in the same millisecond
}

// Mark is the place behind the messages that Next has returned. more is false if there are none behind it.
func (p *DelayedPages) Mark() (mark DelayedMark, more bool) {
	return DelayedMark{time.UnixMilli(int64(p.request.FromMs)), p.request.Behind}, !p.over && p.request.Behind != 0
}

// DelayedPagesBehind goes on with the list of the pending messages of a topic at a place that Mark has given.
func (c *Client) DelayedPagesBehind(topic string, mark DelayedMark) *DelayedPages {
	p := c.DelayedPages(topic, mark.Due)
	p.request.Behind = mark.Behind
	return p
}

// Next returns up to most (1 to 1,024) further messages, and none at the end. A broker of an older version cannot go
// on among messages that are due in the same millisecond: with one the list ends after its first page.
func (p *DelayedPages) Next(ctx context.Context, most int) (list []DelayedInfo, err error) {
	if p.over {
		return nil, nil
	}
	p.request.Max = uint16(min(max(most, 0), protocol.MaxListDelayed+1))
	var answer protocol.ListDelayedAnswer
	if err := p.c.admin(ctx, protocol.OpListDelayed, p.request.Validate(), &p.request, &answer); err != nil {
		return nil, err
	}
	p.Pending, p.request.Behind, p.over = answer.Pending, answer.Next, answer.Next == 0
	for i := range answer.Rows {
		r := &answer.Rows[i]
		p.request.FromMs = r.DueMs
		list = append(list, DelayedInfo{
			ID: DelayedID{r.Handle, r.MessageID}, Queue: int(r.Queue), Due: time.UnixMilli(int64(r.DueMs)), Calendar: r.Calendar,
			BornAt: time.UnixMilli(int64(r.BornMs)), Bytes: int(r.Bytes), Key: r.Key,
		})
	}
	return list, nil
}

// deliverAt is when a message becomes visible, as the wire has it. The delay is checked against the broker's limit; a calendar time is the
// broker's to judge.
func (m *Message) deliverAt(op protocol.Opcode) (at uint64, calendar bool, err error) {
	delay := m.Delay
	switch {
	case m.DelayLevel < 0 || m.DelayLevel > DelayLevels:
		return 0, false, invalid(op, "delay level %d, 1 to %d are legal", m.DelayLevel, DelayLevels)
	case m.DelayLevel > 0 && (delay != 0 || !m.DeliverAt.IsZero()), delay != 0 && !m.DeliverAt.IsZero():
		return 0, false, invalid(op, "more than one of a delay, a delay level and a time of delivery")
	case m.DelayLevel > 0:
		delay = delayLevels[m.DelayLevel-1]
	}
	switch {
	case delay < 0:
		return 0, false, invalid(op, "a delay of %v", delay)
	case delay > MaxDelay:
		return 0, false, invalid(op, "a delay of %v, limit %v", delay, MaxDelay)
	case m.DeliverAt.IsZero():
		return uint64(ceilMs(delay)), false, nil
	case m.DeliverAt.Before(time.Unix(0, 0)):
		return 0, false, invalid(op, "delivery at %v, before 1970", m.DeliverAt)
	}
	ms := m.DeliverAt.UnixMilli()
	if m.DeliverAt.After(time.UnixMilli(ms)) {
		ms++
	}
	return uint64(ms), true, nil
}
