package drill

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"time"

	"github.com/leasemq/leasemq/bench"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/bench/rig"
)

// workStep is how often a worker's job checks its context.
const workStep = 20 * time.Millisecond

// WorkerOptions configure a worker process.
type WorkerOptions struct {
	Addr       string
	Group      string
	Topic      string
	ConsumerID string        // "" for a random ID
	Workers    int           // concurrent jobs
	Lease      time.Duration // the length of a lease; 0 for the group's default
	FinishJobs time.Duration // how long jobs may continue during a shutdown; negative for not at all
	CloseGrace time.Duration // see client.ConsumerOptions
	Will       bool          // see client.ConsumerOptions.NoWill

	UntilInputEnds bool // jobs finish early once the worker's input has ended
}

// RunWorker handles jobs until ctx ends, and writes their events to out. A job's body is its name, a space and its
// duration.
//
// A job that is cancelled by a shutdown releases its message. A job that is cancelled for any other reason misbehaves
// on purpose: it reports success, like a job that has already charged a card, so that the broker must decide whether
// the ack counts. SIGUSR1 resets the connection of a worker without a will.
func RunWorker(ctx context.Context, o WorkerOptions, in io.Reader, out io.Writer) error {
	var line workerLine
	go line.cutOnSignal(ctx)
	options := rig.Quiet("leasemq demo worker")
	if !o.Will { // a client with a Dialer gets no will
		options.Dialer = line.dial
	}
	c, err := client.Dial(ctx, o.Addr, options)
	if err != nil {
		return fmt.Errorf("bench: worker: %w", err)
	}
	defer c.Close()
	if err := createPlainGroup(ctx, c, o.Group); err != nil {
		return fmt.Errorf("bench: worker: %w", err)
	}
	w := &worker{out: json.NewEncoder(out), cancelled: map[*client.Delivery]bool{}}
	if o.UntilInputEnds {
		w.inputEnded = make(chan struct{})
		go func() {
			io.Copy(io.Discard, in)
			close(w.inputEnded)
		}()
	}
	err = c.Work(ctx, o.Group, o.Topic, w.work, client.Handlers(o.Workers), func(k *client.ConsumerOptions) {
		k.ConsumerID, k.Invisible, k.FinishWithin, k.OnSettled = o.ConsumerID, o.Lease, o.FinishJobs, w.settled
		k.NoWill, k.CloseGrace = !o.Will, o.CloseGrace
		k.Profile = ""
	})
	w.say(bench.WorkerEvent{Event: bench.EventEnded, Why: text(err)})
	if err != nil {
		return fmt.Errorf("bench: worker: %w", err)
	}
	return nil
}

type worker struct {
	inputEnded chan struct{} // nil without UntilInputEnds

	mu        sync.Mutex
	out       *json.Encoder
	cancelled map[*client.Delivery]bool // deliveries whose jobs were cancelled by a shutdown
}

func (w *worker) say(e bench.WorkerEvent) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.out.Encode(e) // an error only means that the reader is gone
}

func text(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}

// work is the handler. It simulates a job of the duration in the body.
func (w *worker) work(ctx context.Context, d *client.Delivery) error {
	body, err := d.Body()
	if err != nil {
		return err
	}
	name, length, _ := strings.Cut(string(body), " ")
	left, err := time.ParseDuration(length)
	if err != nil {
		return err
	}
	w.say(bench.WorkerEvent{Event: bench.EventStart, Job: name, Token: d.Token, Attempt: d.Attempt})
	step := time.NewTicker(workStep)
	defer step.Stop()
	for ; left > 0; left -= workStep {
		select {
		case <-ctx.Done():
		case <-step.C:
		case <-w.inputEnded:
			left = 0
		}
		if ctx.Err() == nil {
			continue
		}
		cause := context.Cause(ctx)
		w.say(bench.WorkerEvent{Event: bench.EventCancelled, Job: name, Token: d.Token, Why: cause.Error()})
		if errors.Is(cause, client.ErrShutdown) {
			w.mu.Lock()
			w.cancelled[d] = true
			w.mu.Unlock()
			return cause
		}
		return nil
	}
	w.say(bench.WorkerEvent{Event: bench.EventDone, Job: name, Token: d.Token})
	return nil
}

// settled is the OnSettled callback. It reports the broker's answer to the outcome of a job.
func (w *worker) settled(d *client.Delivery, err error) {
	w.mu.Lock()
	given := w.cancelled[d]
	delete(w.cancelled, d)
	w.mu.Unlock()
	if given {
		return
	}
	body, _ := d.Body()
	name, _, _ := strings.Cut(string(body), " ")
	e := bench.WorkerEvent{Event: bench.EventSettled, Job: name, Token: d.Token}
	if err != nil {
		e.Event, e.Why = bench.EventRefused, err.Error()
	}
	w.say(e)
}

// createPlainGroup gives a missing group the broker's defaults, instead of the profile that its first consumer would.
func createPlainGroup(ctx context.Context, c *client.Client, group string) error {
	if err := c.CreateGroupWith(ctx, group, client.GroupOptions{}); !errors.Is(err, client.ErrExists) {
		return err
	}
	return nil
}
