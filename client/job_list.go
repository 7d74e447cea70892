package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/leasemq/leasemq/client/internal/answers"
	"github.com/leasemq/leasemq/protocol"
)

// Peeked is the result of Client.Peek.
type Peeked struct {
	Messages   []*StoredMessage
	Begin, End uint64 // offsets of the queue's first stored message and of its next message
}

// Peek reads messages of a queue without leasing them, starting at offset, or at the first stored message if that is
// later. The argument most limits their number, and must be from 1 to 256. Peek stops early at about 1 MiB, but always
// returns the first message. If most is 1, Peek also finds an unfinished message at offset that retention has kept after
// deleting that part of the queue.
func (c *Client) Peek(ctx context.Context, topic string, queue int, offset uint64, most int) (*Peeked, error) {
	if queue < 0 || queue >= protocol.MaxQueuesPerTopic || most < 0 || most > protocol.MaxPeekMessages {
		return nil, invalid(protocol.OpPeek,
			"cannot peek at %d messages of queue %d: the number must be 1 to %d, and the queue 0 to %d",
			most, queue, protocol.MaxPeekMessages, protocol.MaxQueuesPerTopic-1)
	}
	request := protocol.PeekRequest{Topic: topic, Queue: uint16(queue), Offset: offset, Max: uint16(most)}
	if err := request.Validate(); err != nil {
		return nil, refused(protocol.OpPeek, err)
	}
	p := &Peeked{Messages: []*StoredMessage{}}
	for bytes := 0; ; { // the broker sends small answers while other clients are not reading theirs
		var answer protocol.PeekAnswer
		if err := c.link.roundTripAliased(ctx, protocol.OpPeek, &request, &answer); err != nil {
			return nil, err
		}
		if p.End = answer.End; bytes == 0 {
			p.Begin = answer.Begin
		}
		memory := make([]StoredMessage, len(answer.Rows))
		if len(memory) == 0 {
			return p, nil
		}
		for i := range memory {
			if bytes += len(answer.Record(i)); bytes > protocol.MaxPopBytes && len(p.Messages) > 0 {
				return p, nil
			}
			memory[i].read(protocol.OpPeek, topic, answer.Record(i))
			p.Messages = append(p.Messages, &memory[i])
		}
		n, last := len(p.Messages), &memory[len(memory)-1]
		if n >= most || last.Err() != nil || last.Offset+1 >= p.End || bytes+bytes/n > protocol.MaxPopBytes {
			return p, nil
		}
		request.Offset, request.Max = last.Offset+1, uint16(most-n)
	}
}

// OpenMessages lists the messages of a topic that are open in a group, sorted by queue and
// offset. Unlike Peek, it includes those that retention has kept after deleting the older part of their queue. It pages
// like DeadLetters, and returns the same errors.
func (c *Client) OpenMessages(ctx context.Context, group, topic string) iter.Seq2[*StoredMessage, error] {
	return c.jobPages(protocol.OpListOpen, group, DeadQuery{Topic: topic, Messages: true}).messages(ctx)
}

// messages yields the message of each job. Each iteration starts from the first page.
func (p *jobPages) messages(ctx context.Context) iter.Seq2[*StoredMessage, error] {
	return func(yield func(*StoredMessage, error) bool) {
		pages := *p
		for x, err := range pages.all(ctx) {
			if err != nil {
				yield(nil, err)
				return
			}
			if !yield(x.Message, nil) {
				return
			}
		}
	}
}

// jobPages goes through the dead letters or the open jobs that match a query. A copy that is made before the first
// page starts from the beginning.
type jobPages struct {
	c       *Client
	op      protocol.Opcode // LIST_DEAD, LIST_OPEN or LIST_WAITING
	blocked bool            // as in protocol.ListWaitingRequest
	q       DeadQuery
	text    string // q.Error in lower case
	illegal error
	only    *Selection               // if not nil, no other job matches
	request protocol.ListOpenRequest // LIST_DEAD sends only its Page
	sub     uint32                   // the subscription of the last answer to LIST_OPEN
	begun   bool
	sought  bool // the next page starts at the position of the requested message
	over    bool
}

// listedJob is a row of a page.
type listedJob struct {
	DeadLetter
	left          time.Duration // until the next attempt of a retrying job
	awaited       protocol.AwaitedStep
	signal        string
	awaitsSeveral bool
}

func (c *Client) jobPages(op protocol.Opcode, group string, q DeadQuery) *jobPages {
	q.Kind = ErrorKind(strings.ToLower(string(q.Kind)))
	p := &jobPages{c: c, op: op, q: q, text: strings.ToLower(q.Error)}
	p.request.Page = protocol.ListDeadRequest{Group: group, Topic: q.Topic, Max: protocol.MaxListDead}
	if !isEnd(q.Kind) && q.Kind != "" {
		print, err := strconv.ParseUint(string(q.Kind), 16, 64)
		if err != nil || len(q.Kind) != 16 || print == 0 {
			p.illegal = fmt.Errorf("invalid error kind %q: must be 16 hexadecimal digits, or how an attempt ended",
				q.Kind)
		}
		p.request.Page.Print = print
	}
	return p
}

// all yields the jobs of all pages, and stops at the first error.
func (p *jobPages) all(ctx context.Context) iter.Seq2[*listedJob, error] {
	return func(yield func(*listedJob, error) bool) {
		for !p.over {
			page, err := p.next(ctx)
			if err != nil {
				yield(nil, err)
				return
			}
			for i := range page {
				if !yield(&page[i], nil) {
					return
				}
			}
		}
	}
}

// next returns the matching jobs of the next page. It may return none although more pages follow.
func (p *jobPages) next(ctx context.Context) ([]listedJob, error) {
	ask := p.ask
	if !p.begun && p.q.ID != (MessageID{}) {
		ask = p.seek
	}
	answer, err := ask(ctx)
	if err != nil {
		return nil, err
	}
	if !p.begun && p.request.Before == 0 {
		p.request.Before = answer.Position
	}
	p.begun, p.sub = true, answer.Sub
	p.request.Page.From, p.over = answer.Next, !answer.More || p.sought && len(answer.Rows) > 0
	var page []listedJob
	for i := range answer.Rows {
		x := deadLetter(&answer.Rows[i].DeadLetter)
		x.Tag = answers.EntryAt(answer.Tags, i)
		fits := p.fits(&x)
		if fits && p.request.Page.Bodies {
			x.Message = new(StoredMessage)
			x.Message.read(p.op, x.Topic, answer.Rows[i].Record)
			fits = p.q.Filter == nil || x.Message.Err() == nil && p.q.Filter.Selects(x.Message, x.Error)
		}
		if fits {
			job := listedJob{DeadLetter: x, left: time.Duration(answer.Rows[i].LeftMs) * time.Millisecond}
			if i < len(answer.Awaited) {
				job.awaited = answer.Awaited[i]
			}
			if i < len(answer.Signals) {
				job.signal = answer.Signals[i]
			}
			job.awaitsSeveral = slices.Contains(answer.Several, uint16(i))
			page = append(page, job)
		}
		if answer.Rows[i].MessageID == p.q.ID {
			p.over = true
		}
	}
	return page, nil
}

// seek returns the page that begins at the requested message, if the broker knows where that message is. Otherwise it
// returns the first page, and all pages are searched.
func (p *jobPages) seek(ctx context.Context) (*protocol.ListOpenAnswer, error) {
	within, cancel := p.q.within(ctx)
	defer cancel()
	m, err := p.c.findJob(within, JobRef{ID: p.q.ID})
	_, refusal := errors.AsType[*StatusError](err)
	switch {
	case refusal, errors.Is(err, ErrMessageNotFound):
		return p.ask(ctx)
	case err != nil:
		return nil, err
	case m.State != MessageQueued, p.q.Topic != "" && p.q.Topic != m.Topic:
		return new(protocol.ListOpenAnswer), nil
	}
	// A mark contains the id of the subscription, which only a page that has a successor reveals.
	p.request.Page.Topic, p.request.Page.Max, p.sought = m.Topic, 1, true
	first, err := p.ask(ctx)
	if err != nil || !first.More || len(first.Rows) > 0 && first.Rows[0].MessageID == p.q.ID {
		return first, err // asking for the first page again could return a message that has died since
	}
	p.request.Page.From = protocol.DeadMark{Sub: first.Next.Sub, Queue: uint16(m.Queue), Offset: m.Offset}
	return p.ask(ctx)
}

// ask requests the current page. The answer does not share memory with later answers.
func (p *jobPages) ask(ctx context.Context) (*protocol.ListOpenAnswer, error) {
	if err := cmp.Or(p.illegal, p.request.Validate()); err != nil {
		return nil, refused(p.op, err)
	}
	ctx, cancel := p.q.within(ctx)
	defer cancel()
	p.request.Page.Bodies = p.q.Messages || p.q.Filter != nil
	answer := new(protocol.ListOpenAnswer)
	if p.op == protocol.OpListOpen {
		x := p.c.link.newCall(p.op, 0, 1<<minFrameClass)
		x.frame.b = p.request.Append(x.frame.b)
		if p.request.WithSeveral {
			x.version3Bytes = 1
		}
		return answer, p.c.link.doAliased(ctx, x, answer)
	}
	if p.op == protocol.OpListWaiting {
		r := &protocol.ListWaitingRequest{Page: p.request.Page, Blocked: p.blocked, OrderKey: p.request.OrderKey}
		return answer, p.c.link.roundTripAliased(ctx, p.op, r, answer)
	}
	var dead protocol.ListDeadAnswer
	if err := p.c.link.roundTripAliased(ctx, p.op, &p.request.Page, &dead); err != nil {
		return nil, err
	}
	answer.More, answer.Next, answer.Tags = dead.More, dead.Next, dead.Tags
	answer.Rows = make([]protocol.OpenMessage, len(dead.Rows))
	for i := range dead.Rows {
		answer.Rows[i].DeadLetter = dead.Rows[i]
	}
	return answer, nil
}

// within returns the context for one request, limited by AnswerWithin.
func (q *DeadQuery) within(ctx context.Context) (context.Context, context.CancelFunc) {
	return answers.Within(ctx, q.AnswerWithin)
}

func (p *jobPages) fits(x *DeadLetter) bool {
	q := &p.q
	switch {
	case q.ID != (MessageID{}) && x.ID != q.ID,
		p.only != nil && !p.only.contains(x.ID),
		q.Key != "" && x.Key != q.Key,
		q.Tag != "" && x.Tag != q.Tag, q.Untagged && x.Tag != "",
		q.Kind != "" && x.Kind != q.Kind && (x.End != AttemptPostponed || q.Kind != ErrorKind(x.End)), // whatever the reason
		!q.DiedAfter.IsZero() && !x.DiedAt.After(q.DiedAfter),
		!q.DiedBefore.IsZero() && !x.DiedAt.Before(q.DiedBefore),
		p.text != "" && !strings.Contains(strings.ToLower(x.Error), p.text):
		return false
	}
	for word := range strings.FieldsSeq(strings.ToLower(q.Words)) {
		if !strings.Contains(strings.ToLower(x.Error), word) && !strings.Contains(strings.ToLower(x.Tag), word) {
			return false
		}
	}
	return true
}

func deadLetter(r *protocol.DeadLetter) DeadLetter {
	x := DeadLetter{
		ID: r.MessageID, Topic: r.Topic, Queue: int(r.Queue), Offset: r.Offset, Token: r.Token, Key: r.Key,
		BornAt: time.UnixMilli(int64(r.BornMs)), Bytes: int(r.Bytes),
		Attempts: int(r.Attempts), Failures: int(r.Failures), Expiries: int(r.Expiries), SessionLosses: int(r.SessionLosses),
		End: attemptEndOf(r.End), Error: r.Error, ConsumerID: r.ConsumerID,
	}
	if r.DiedMs != 0 {
		x.DiedAt = time.UnixMilli(int64(r.DiedMs))
	}
	if x.Kind = ErrorKind(x.End); r.Print != 0 {
		x.Kind = ErrorKind(fmt.Sprintf("%016x", r.Print))
	}
	return x
}
