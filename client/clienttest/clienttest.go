// Package clienttest tests a [client.Handler] without a broker:
//
//	got := clienttest.Run(t, handler, &client.Message{Body: []byte("order 7")})
//	if got.Outcome != client.OutcomeAcked || string(got.Result) != "charged" {
//		t.Errorf("got %+v", got)
//	}
//
// The message passes through the real encoding, and the outcome follows the rules of a [client.Consumer]. The handler runs
// on the test's goroutine. Its lease never ends, and no group rules apply. A [Job] runs several attempts at one message,
// and [RunBatch] tests a [client.BatchHandler].
//
// The package tasktest does the same for tasks. Use it for steps that need children or signals.
package clienttest

import (
	"cmp"
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/internal/memsteps"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/system/clienthook"
)

var (
	encode  = clienthook.Of[*client.Producer](nil).EncodeOffline
	deliver = clienthook.Of[*client.Delivery](nil).DeliverOffline
	run     = clienthook.Of[*client.Delivery](nil).RunOffline
)

// serial numbers the messages and the leases of all tests.
var serial atomic.Uint64

// maxHistory is the number of attempts that Delivery.Attempts returns.
const maxHistory = 16

// Report describes one attempt at a job.
type Report struct {
	Outcome client.Outcome
	// Err is what the handler returned for this job. If Panicked is set, it describes the panic.
	Err      error
	Panicked bool
	// Reason and Traceback are what a broker would store for a failure or a rejection; see client.TracedError.
	Reason, Traceback string
	// Delay is the time that the handler asked for with client.ErrPostpone or client.RetryAfter, or 0.
	Delay time.Duration

	// Result and HasResult are as in client.JobEnd. Only an attempt that is acked has a result. ResultLost is why the
	// result was discarded, or empty.
	Result     []byte
	HasResult  bool
	ResultLost string

	Output     []byte // what the handler passed to Delivery.Emit
	Checkpoint []byte // the last checkpoint of this attempt or an earlier one
	Progress   string // the last note of Delivery.Progress

	Bookings []Booking // what this attempt has booked, in order
}

// Booking is a call of Delivery.Book that has succeeded. In a test, that call never waits.
type Booking struct {
	Units int
	Used  int // the argument of client.Booking.Correct, or else Units
}

// Run makes the first attempt at m, and reports how it ended. It stops the test if a broker would refuse m, and logs the
// stack of a panic.
func Run(t testing.TB, h client.Handler, m *client.Message) Report {
	t.Helper()
	r := mustNewJob(t, m).Run(t.Context(), h)
	if r.Panicked {
		t.Logf("%v\n%s", r.Err, r.Traceback)
	}
	return r
}

// RunBatch is like Run, but passes all messages to one call of h. It returns a report for each message, in their order.
func RunBatch(t testing.TB, h client.BatchHandler, messages ...*client.Message) []Report {
	t.Helper()
	if len(messages) == 0 {
		t.Fatal("clienttest.RunBatch needs a message, because a batch is never empty")
	}
	batch := make([]*client.Delivery, len(messages))
	for i, m := range messages {
		batch[i] = NewDelivery(t, m)
	}
	var reports []Report
	for _, x := range run(t.Context(), h, batch, 0) {
		reports = append(reports, newReport(x))
	}
	if r := reports[0]; r.Panicked {
		t.Logf("%v\n%s", r.Err, r.Traceback)
	}
	return reports
}

func newReport(x clienthook.Report) Report {
	r := Report{
		Outcome: client.Outcome(x.Outcome), Err: x.Err, Panicked: x.Panicked, Delay: x.Delay,
		Result: x.Result, HasResult: x.HasResult, ResultLost: x.ResultLost,
		Output: x.Output, Checkpoint: x.Checkpoint, Progress: x.Progress,
	}
	for _, b := range x.Bookings {
		r.Bookings = append(r.Bookings, Booking(b))
	}
	if r.Outcome == client.OutcomeFailed || r.Outcome == client.OutcomeRejected {
		r.Reason, r.Traceback = x.Reason, x.Traceback
	}
	return r
}

// NewDelivery returns the first delivery of m, for a test that calls a function itself.
// The test may change the exported fields before that call. NewDelivery stops the test if a broker would refuse m.
func NewDelivery(t testing.TB, m *client.Message) *client.Delivery {
	t.Helper()
	j := mustNewJob(t, m)
	return j.delivery(j.steps)
}

func mustNewJob(t testing.TB, m *client.Message) *Job {
	t.Helper()
	j, err := NewJob(m)
	if err != nil {
		t.Fatal(err)
	}
	return j
}

// Job is a message and the state that a broker keeps between its attempts. A test may set the fields, for example to start
// at a later attempt. A Job is not safe for concurrent use.
type Job struct {
	jobDoor

	ID           client.MessageID // different for each job
	Topic, Group string           // default: "test"
	BornAt       time.Time
	// Rules are those of the group. Only their budgets apply: a booking that exceeds a whole one fails.
	Rules client.GroupOptions

	Attempts   int // the number of deliveries so far
	Failures   int
	Checkpoint []byte

	payload []byte
	offset  uint64
	history []client.Attempt // newest first
	steps   *memsteps.Store
}

// NewJob returns a job for m that has had no attempt. It ignores the delay of m. The error is the one with which a
// producer would refuse m, such as client.ErrTooLarge.
func NewJob(m *client.Message) (*Job, error) {
	sent := *m
	sent.Topic = cmp.Or(m.Topic, "test")
	payload, err := encode(&sent)
	if err != nil {
		return nil, err
	}
	n := serial.Add(1)
	return &Job{
		ID: client.MessageID(codec.NewMessageID(1, n)), Topic: sent.Topic, Group: "test", BornAt: time.Now(),
		payload: payload, offset: n, steps: memsteps.New(new(memsteps.Clock), idleChildren{}), jobDoor: jobDoor{},
	}, nil
}

// idleChildren accepts the children of a job, and never runs them.
type idleChildren struct{}

func (idleChildren) Send(*client.Message) (client.MessageID, error) {
	return client.MessageID(codec.NewMessageID(1, serial.Add(1))), nil
}
func (idleChildren) End(client.MessageID) (client.JobEnd, error) { return client.JobEnd{}, nil }
func (idleChildren) Cancel(client.MessageID)                     {}

// delivery returns the delivery for the job's next attempt. It does not change the job.
func (j *Job) delivery(steps *memsteps.Store) *client.Delivery {
	d := deliver(j.payload, j.Group, j.history, steps)
	clienthook.Of(d).StateBudgets(j.Rules)
	d.HasSteps = steps.HasSteps()
	d.ID, d.Topic, d.Offset, d.BornAt = j.ID, j.Topic, j.offset, j.BornAt
	d.Attempt, d.Failures, d.Checkpoint, d.Token = j.Attempts+1, j.Failures, slices.Clone(j.Checkpoint), serial.Add(1)
	return d
}

// Run makes the next attempt at the job, without waiting for a back-off, a sleep or the time-out of a step. It updates the
// counters, the checkpoint, the steps and the result of Delivery.Attempts.
//
// The handler's context is cancelled with ctx. To test the loss of a lease or a shutdown, cancel ctx with a cause such as
// client.ErrLeaseLost or client.ErrShutdown.
func (j *Job) Run(ctx context.Context, h client.Handler) Report {
	j.steps.Clock.AdvanceTo(j.steps.Waiting().Deadline)
	return clienthook.Of(j).Run(ctx, h, j.steps, 0)
}

// jobInternals has what package tasktest needs beyond the API.
type (
	jobInternals struct{ Owner *Job }
	jobDoor      = clienthook.Door[jobInternals]
)

// Run makes the next attempt with the given steps, in a group that allows maxFailures, or any number if that is 0.
func (internals jobInternals) Run(ctx context.Context, h client.Handler, steps *memsteps.Store, maxFailures int) Report {
	j, began := internals.Owner, time.Now()
	steps.BeginAttempt()
	single := func(ctx context.Context, batch []*client.Delivery) error { return h(ctx, batch[0]) }
	x := run(ctx, single, []*client.Delivery{j.delivery(steps)}, maxFailures)[0]
	r := newReport(x)
	if r.Outcome != client.OutcomeSuspended {
		j.Attempts++
	}
	if x.HasNewStep {
		j.Failures = 0
	}
	j.Checkpoint = slices.Clone(r.Checkpoint)
	end := client.AttemptRejected
	switch r.Outcome {
	case client.OutcomeFailed:
		j.Failures++
		end = client.AttemptFailed
	case client.OutcomeRejected:
	default:
		return r
	}
	attempt := client.Attempt{End: end, Number: j.Attempts, Ran: time.Since(began), EndedAt: time.Now(), Error: r.Reason}
	j.history = append([]client.Attempt{attempt}, j.history[:min(len(j.history), maxHistory-1)]...)
	return r
}
