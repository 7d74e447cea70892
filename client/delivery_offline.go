package client

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/protocol"
)

// A Delivery without a session was built by a test, either as a literal or through clienttest. Its methods behave as
// under a lease that never ends. This file runs handlers on such deliveries, with the encoding and the rules for outcomes
// that producers and consumers use.

// offlineLease replaces the broker for a delivery of clienttest. A literal Delivery has a nil offlineLease, which
// remembers nothing.
type offlineLease struct {
	group       string
	earlier     []Attempt
	maxFailures int // the limit of the group that tasktest imitates, or 0
	steps       offlineSteps
	rules       GroupOptions // only its budgets apply

	mu         sync.Mutex
	checkpoint []byte
	progress   string
	bookings   []clienthook.Booking
}

// offlineSteps keeps the steps of a job in memory.
type offlineSteps interface {
	ListForHolder(name string) (JobSteps, clienthook.StepTries)
	// Outputs returns the output of each of the listed steps.
	Outputs([]Step) []protocol.StepOutput
	Change([]stepChange) (results []protocol.StepResult, full bool, err error)
}

func (l *offlineLease) groupName() string {
	if l == nil {
		return ""
	}
	return l.group
}

func (l *offlineLease) attempts() []Attempt {
	if l == nil {
		return nil
	}
	return slices.Clone(l.earlier)
}

func (l *offlineLease) listSteps(name string) (JobSteps, clienthook.StepTries) {
	if l == nil {
		return JobSteps{}, clienthook.StepTries{}
	}
	list, tries := l.steps.ListForHolder(name)
	list.outputs = l.steps.Outputs(list.Steps)
	return list, tries
}

func (l *offlineLease) saveCheckpoint(data []byte) {
	if l != nil {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.checkpoint = append([]byte(nil), data...)
	}
}

func (l *offlineLease) noteProgress(note string) {
	if l != nil && note != "" {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.progress = reasonText(note)
	}
}

// book grants at once every booking that a broker would grant sooner or later.
func (l *offlineLease) book(orderKey string, units int) (*Booking, error) {
	if l == nil {
		return new(Booking), nil
	}
	budget, per, isOfKey := l.rules.Budget, l.rules.BudgetPer, false
	if most := l.rules.KeyBudget; orderKey != "" && most > 0 && units > most {
		budget, per, isOfKey = most, l.rules.KeyBudgetPer, true
	}
	if budget > 0 && units > budget {
		text := protocol.TextOfTooLargeBooking(uint32(units), uint32(budget), uint32(per.Milliseconds()), isOfKey)
		return nil, &StatusError{
			Op: Op(protocol.OpBook), Status: StatusLimitExceeded, Message: text, Detail: uint64(budget),
			cause: ErrBookingTooLarge,
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	i := len(l.bookings)
	l.bookings = append(l.bookings, clienthook.Booking{Units: units, Used: units})
	return &Booking{apply: func(_ context.Context, used int) {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.bookings[i].Used = used
	}}, nil
}

// encodeOffline returns the payload that a producer would send to a broker with the default limits.
func encodeOffline(m *Message) ([]byte, error) {
	if err := checkTopic(m.Topic); err != nil {
		return nil, err
	}
	if _, err := m.queue(); err != nil {
		return nil, err
	}
	p := &Producer{link: offlineLink(), encodesChildren: true}
	p.compressor.init(CompressZstd, codec.MaxBody)
	var x codec.Message
	if err := p.stored(&x, m.Topic, m, new(compressionBuffer)); err != nil {
		return nil, err
	}
	x.Replace = false // as the broker stores it
	payload, err := x.Append(nil)
	if err != nil {
		return nil, refused(protocol.OpSend, err)
	}
	return payload, nil
}

func offlineLink() *link {
	l := new(link)
	l.limits.Store(&limits{body: codec.MaxBody})
	return l
}

func deliverOffline(payload []byte, group string, earlier []Attempt, steps offlineSteps) *Delivery {
	d := &Delivery{offline: &offlineLease{group: group, earlier: earlier, steps: steps}}
	d.stepSupport = clienthook.StepSupport{Admitted: true}
	var v codec.View
	d.err = v.Parse(payload)
	d.contents.set(payload, &v)
	d.pinBody() // a test may call its handler directly
	return d
}

// runOffline calls h on the caller's goroutine, so that the handler may call the methods of a testing.T.
// maxFailures is the limit of the group, or 0.
func runOffline(ctx context.Context, h BatchHandler, deliveries []*Delivery, maxFailures int) []clienthook.Report {
	for _, d := range deliveries {
		d.offline.saveCheckpoint(d.Checkpoint)
		d.offline.maxFailures = maxFailures
	}
	in := handlerInput{deliveries, slices.Clone(deliveries)}
	ctx = context.WithValue(context.WithValue(ctx, deliveriesKey{}, in.deliveries), batchKey{}, in.batch)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var returned clienthook.Report
	func() {
		defer func() {
			if v := recover(); v != nil {
				returned.Err, returned.Panicked = newPanicError(v), true
			}
		}()
		returned.Err = h(ctx, in.batch)
	}()

	decided := make([]outcome, len(deliveries))
	outcomesOf(returned.Err, context.Cause(ctx), in, decided)
	reports := make([]clienthook.Report, len(deliveries))
	for i, d := range deliveries {
		reports[i] = d.offlineReport(&decided[i], returned.Panicked)
	}
	return reports
}

// offlineReport describes the attempt that has ended with o.
func (d *Delivery) offlineReport(o *outcome, panicked bool) clienthook.Report {
	r := clienthook.Report{Err: o.err, Panicked: panicked}
	if forced := d.forcedOutcome(); forced != nil && !errors.Is(r.Err, forced) {
		r.Err, *o = forced, outcomeOf(forced, nil)
	}
	r.Delay, r.HasNewStep = o.delay, d.hasNewStep.Load()
	o.applyRetryLimit(d)
	r.Outcome, r.Reason = uint8(o.kind), reasonText(o.reason)
	if t := o.traced; t != nil {
		r.Reason, r.Traceback = withPlace(r.Reason, t.File, t.Line), lastBytes(t.Traceback, MaxTracebackBytes)
	}

	reply := d.ensureReply()
	reply.mu.Lock()
	defer reply.mu.Unlock()
	switch r.Output = reply.output; {
	case !o.acks():
	case reply.kind == protocol.ResultStored:
		r.Result, r.HasResult = reply.result, true
	case reply.kind == protocol.ResultLost:
		r.ResultLost = string(reply.result)
	}
	d.offline.mu.Lock()
	defer d.offline.mu.Unlock()
	r.Checkpoint, r.Progress, r.Bookings = d.offline.checkpoint, d.offline.progress, slices.Clone(d.offline.bookings)
	return r
}

// offlineDeadline is the deadline of a lease that has just been renewed.
func offlineDeadline() time.Time {
	return time.Now().Add(protocol.DefaultInvisibleMs * time.Millisecond)
}

// changeStepsOffline refuses what a client with the default limits would refuse.
func (d *Delivery) changeStepsOffline(changes []stepChange) (results []protocol.StepResult, full bool, err error) {
	if _, err = (&Client{link: offlineLink()}).stepEntries(d, changes); err != nil {
		return nil, false, err
	}
	if d.offline == nil {
		results = slices.Repeat([]protocol.StepResult{{State: protocol.StepDone, Added: true}}, len(changes))
		d.noteSavedOutputs(changes, results)
		return results, false, nil
	}
	if results, full, err = d.offline.steps.Change(d.attachOutputs(changes, codec.MaxBody)); err == nil {
		d.noteSteps(changes)
		d.noteSavedOutputs(changes, results)
	}
	return results, full, err
}
