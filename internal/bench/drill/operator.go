package drill

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/leasemq/leasemq/bench"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

const (
	// One in badOneOf messages is bad. An attempt at a bad message fails, except one time in luckOneOf.
	badOneOf  = 200
	luckOneOf = 8
	// These limits on attempts make a message a dead letter of the workers.
	mostFailures, mostExpiries, mostLosses = 3, 2, 2

	cancelOneOf = 200 // one batch in cancelOneOf/10 has a message cancelled
	lookEvery   = 500 * time.Millisecond
)

// deadFor lists how long a dead letter is left before it is retried or dropped. The message's number selects the entry.
// The longest leaves some until the end of the run.
var deadFor = [...]time.Duration{0, time.Second, 5 * time.Second, time.Minute}

// badReason returns the error text for a bad message.
func badReason(number uint64) string { return fmt.Sprintf("order %d: it is sold out", number) }

// failAgain fails an attempt by a random method: it lets the lease expire, rejects the message, or reports a failure.
// It sometimes saves a checkpoint.
func (h *holder) failAgain(ctx context.Context, m *held) {
	checkpoint := appendCheckpoint(m.number, m.Token)
	if h.random.IntN(2) == 0 && m.SaveCheckpoint(ctx, checkpoint) == nil {
		h.book.Endings.Saved(m.number, m.Token)
	}
	change := client.Change{Delivery: m.Delivery, Cause: client.CauseFailed, Reason: badReason(m.number)}
	switch h.random.IntN(6) {
	case 0:
		return // let the lease expire
	case 1:
		change.Cause = client.CauseReject
	case 2:
		change.Checkpoint = checkpoint
	}
	h.book.leases.Releasing(m.name, h.r.now())
	results, _ := h.session.ChangeInvisible(ctx, []client.Change{change}) // the lease may have ended
	if change.Checkpoint != nil && results[0].Err == nil {
		h.book.Endings.Saved(m.number, m.Token)
	}
}

// operator simulates a human operator: it lists dead letters, retries or drops them, and cancels messages. It uses a
// raw connection that never repeats a request, so that it knows which requests got no answer.
type operator struct {
	r      *rounds
	addr   string // the broker's address, which stays the same across kills
	random *rand.Rand
	conn   *bench.FrameConn // nil while disconnected
	wanted chan unwanted
	// deadMembers has the numbers of the listed dead letters that have keys from AddKeys.
	deadMembers map[uint64]bool
}

// unwanted is a message to cancel.
type unwanted struct {
	number uint64
	id     client.MessageID
}

func newOperator(r *rounds) *operator {
	return &operator{
		r: r, random: rand.New(rand.NewPCG(r.o.Seed, 1<<34)), wanted: make(chan unwanted, 64),
		deadMembers: map[uint64]bool{},
	}
}

// mayCancel selects one message from some batches for cancellation. first is the number of the batch's first message.
func (o *operator) mayCancel(first uint64, results []client.SendResult) {
	i := int(first % uint64(len(results)))
	if first%(cancelOneOf/10) != 0 || results[i].Err != nil {
		return
	}
	select {
	case o.wanted <- unwanted{first + uint64(i), results[i].ID}:
	default:
	}
}

// work cancels messages and processes dead letters until the producers stop.
func (o *operator) work(ctx context.Context) {
	look := time.NewTicker(lookEvery)
	defer look.Stop()
	for {
		var err error
		select {
		case x := <-o.wanted:
			err = o.cancel(ctx, x)
		case <-look.C:
			err = o.scanDead(ctx, o.handle)
		case <-o.r.sending.Done():
			o.hangUp()
			return
		}
		if refusal, ok := errors.AsType[*client.StatusError](err); ok {
			o.r.fail(fmt.Errorf("bench: %w", refusal))
		}
	}
}

// listLast records which messages are dead letters at the end of the run.
func (o *operator) listLast(ctx context.Context) error {
	o.r.workers.Endings.forgetDead()
	defer o.hangUp()
	return o.scanDead(ctx, nil)
}

func (o *operator) hangUp() {
	if o.conn != nil {
		o.conn.Close()
		o.conn = nil
	}
}

// ask makes one request, and connects first if needed. An error is a *client.StatusError for a refusal; any other error
// means that there was no answer.
func (o *operator) ask(ctx context.Context, op protocol.Opcode, request, answer protocol.Body) (err error) {
	if o.conn == nil {
		if o.conn, err = (bench.Target{Addr: o.addr}).DialFrameConn(ctx); err != nil {
			return err
		}
	}
	if err = o.conn.Call(op, request, answer); err != nil {
		o.hangUp()
	}
	return err
}

// cancel cancels a message for the workers, or for both groups.
func (o *operator) cancel(ctx context.Context, x unwanted) error {
	request, answer := protocol.CancelRequest{MessageID: x.id}, protocol.CancelAnswer{}
	books := map[string]*book{workGroup: &o.r.workers}
	if o.random.IntN(2) == 0 {
		request.Group = workGroup
	} else {
		books[keepGroup] = &o.r.keepers
	}
	if err := o.ask(ctx, protocol.OpCancel, &request, &answer); err != nil {
		for _, b := range books {
			b.Endings.unanswered(x.number, true)
		}
		return err
	}
	for _, g := range answer.Groups {
		if b := books[g.Group]; b != nil && g.Cancelled {
			b.Endings.ended(x.number, endedCancelled, o.r.now())
			b.done.Add(1)
		}
	}
	return nil
}

// scanDead lists all dead letters of the workers and records them in the ledger. It passes each page to handle, unless
// that is nil.
func (o *operator) scanDead(ctx context.Context, handle func(context.Context, []deadFound) error) error {
	for request := (protocol.ListDeadRequest{Group: workGroup, Topic: roundsTopic, Max: 256, Bodies: true}); ; {
		var page protocol.ListDeadAnswer
		called := o.r.now()
		if err := o.ask(ctx, protocol.OpListDead, &request, &page); err != nil {
			return err
		}
		found := make([]deadFound, 0, len(page.Rows))
		for i := range page.Rows {
			if x, ok := o.found(&page.Rows[i], called); ok {
				found = append(found, x)
			}
		}
		if handle != nil {
			if err := handle(ctx, found); err != nil {
				return err
			}
		}
		if !page.More {
			return nil
		}
		request.From = page.Next
	}
}

// deadFound is a dead letter that was listed.
type deadFound struct {
	protocol.DeadRef
	number uint64
	known  time.Duration // how long it has been known to be dead
}

// found checks a listed dead letter and records it in the ledger. ok is false if its message is damaged.
func (o *operator) found(x *protocol.DeadLetter, called time.Duration) (f deadFound, ok bool) {
	b := &o.r.workers
	_, _, payload, err := codec.ReadRecord(x.Record)
	var message codec.View
	if err == nil {
		err = message.Parse(payload)
	}
	number, _, ok := parseCrashBody(message.Body, len(message.Body))
	if err != nil || !ok || !b.known(number) {
		b.Damaged()
		return f, false
	}
	switch {
	case x.Failures < mostFailures && x.Expiries < mostExpiries && x.SessionLosses < mostLosses && x.End != protocol.AttemptRejected:
		b.Endings.Unexplained(number, fmt.Sprintf("failed %d times, expired %d, lost its session %d", x.Failures, x.Expiries, x.SessionLosses))
	case strings.HasPrefix(x.Error, "order") && x.Error != badReason(number):
		b.Endings.Unexplained(number, "its error is "+x.Error)
	}
	if len(message.Key) > 0 {
		o.deadMembers[number] = true
	}
	f = deadFound{protocol.DeadRef{Queue: x.Queue, Offset: x.Offset, Token: x.Token}, number, 0}
	f.known = b.Endings.Dead(number, x.Token, called, o.r.now())
	return f, true
}

// handle retries some dead letters, drops others, and leaves the rest for later.
func (o *operator) handle(ctx context.Context, found []deadFound) error {
	var lists [2][]deadFound
	for _, x := range found {
		if x.known >= deadFor[x.number/badOneOf%uint64(len(deadFor))] {
			i := o.random.IntN(len(lists))
			lists[i] = append(lists[i], x)
		}
	}
	return errors.Join(o.end(ctx, protocol.OpRetryDead, lists[0]), o.end(ctx, protocol.OpDropDead, lists[1]))
}

// end retries or drops dead letters.
func (o *operator) end(ctx context.Context, op protocol.Opcode, list []deadFound) error {
	if len(list) == 0 {
		return nil
	}
	ends, drop := &o.r.workers.Endings, op == protocol.OpDropDead
	request, answer := protocol.DeadRequest{Group: workGroup, Topic: roundsTopic}, protocol.DeadAnswer{}
	for _, x := range list {
		request.Entries = append(request.Entries, x.DeadRef)
		if !drop {
			ends.Retrying(x.number)
		}
	}
	if err := o.ask(ctx, op, &request, &answer); err != nil {
		for _, x := range list {
			ends.unanswered(x.number, drop)
		}
		return err
	}
	for i, status := range answer.Results {
		switch {
		case status != protocol.OK: // a late ack has finished it
		case drop:
			ends.ended(list[i].number, endedDropped, o.r.now())
			o.r.workers.done.Add(1)
		default:
			ends.Retried()
		}
	}
	return nil
}
