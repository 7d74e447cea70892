package drill

import (
	"context"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/bench/rig"
)

const (
	jobsTopic      = "jobs"
	jobKeys        = 8
	ledgerJobEvery = 25 * time.Millisecond
	// In the plain group, every longJobOneOf-th job takes longJob, so that some always run through a fail-over.
	longJobOneOf = 10
	longJob      = 2500 * time.Millisecond
)

// jobGroups has a group of each kind.
var jobGroups = map[string]client.GroupOptions{
	"plain": {}, "ordered": {Ordered: true}, "limited": {MaxPerKey: 2}, "assigned": {Assigned: true},
}

// JobVerdict is what the handlers of client.Consumer have seen. A job is one message in one group.
type JobVerdict struct {
	Jobs        int `json:"jobs"`
	RanThrough  int `json:"ran_through_a_fault"` // the handler began before a failure and succeeded after it
	Interrupted int `json:"interrupted"`         // the handler was cancelled

	Lost       int `json:"lost"`
	AckedTwice int `json:"acked_twice"` // or delivered again after an ack
	TwoHolders int `json:"two_holders"`
	OutOfOrder int `json:"out_of_order"`
}

// Broken reports whether the broker has violated a guarantee.
func (v *JobVerdict) Broken() bool { return v.Lost+v.AckedTwice+v.TwoHolders+v.OutOfOrder > 0 }

// jobLedger sends numbered jobs, runs two workers for each of jobGroups, and checks what their handlers see.
type jobLedger struct {
	faults  atomic.Int64
	sending sync.WaitGroup
	working sync.WaitGroup
	stop    context.CancelFunc // stops the workers

	mu      sync.Mutex
	jobs    map[jobName]*jobState
	verdict JobVerdict
}

type jobName struct {
	group  string
	number int
}

type jobState struct {
	running        context.Context // the context of the newest handler, until that returns
	handled, acked bool
}

// start creates the topic and the groups. The jobs are sent until r.sending ends.
func (l *jobLedger) start(ctx context.Context, r *rounds, admin *client.Client) error {
	l.jobs = map[jobName]*jobState{}
	if err := admin.CreateTopicWith(ctx, jobsTopic, client.TopicOptions{Queues: 4}); err != nil {
		return fmt.Errorf("bench: topic %s: %w", jobsTopic, err)
	}
	ctx, l.stop = context.WithCancel(ctx)
	for group, o := range jobGroups {
		if err := admin.CreateGroupWith(ctx, group, o); err != nil {
			return fmt.Errorf("bench: group %s: %w", group, err)
		}
		clients, err := rig.DialAll(ctx, r.addr, rig.Quiet("leasemq crash"), 2)
		if err != nil {
			return err
		}
		for _, c := range clients {
			l.working.Go(func() {
				defer c.Close()
				if err := l.work(ctx, c, group); ctx.Err() == nil {
					r.fail(fmt.Errorf("bench: a worker of group %s has ended: %w", group, err))
				}
			})
		}
	}
	l.sending.Go(func() {
		p := admin.Producer(client.ProducerOptions{})
		for n := 0; r.sending.Err() == nil; n++ {
			l.add(n)
			m := &client.Message{Topic: jobsTopic, Key: strconv.Itoa(n), OrderKey: strconv.Itoa(n % jobKeys)}
			_, err := p.Send(ctx, m)
			for r.isFull(err) {
				time.Sleep(popAwait)
				_, err = p.Send(ctx, m)
			}
			if err != nil && ctx.Err() == nil {
				r.fail(fmt.Errorf("bench: a job was not sent: %w", err))
			}
			time.Sleep(ledgerJobEvery)
		}
	})
	return nil
}

func (l *jobLedger) add(number int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for group := range jobGroups {
		l.jobs[jobName{group, number}] = &jobState{}
		l.verdict.Jobs++
		l.verdict.Lost++ // until it is handled
	}
}

func (l *jobLedger) work(ctx context.Context, c *client.Client, group string) error {
	if jobGroups[group].Assigned { // its acks are committed offsets, and OnSettled is not called
		return c.Consumer(group, jobsTopic, client.ConsumerOptions{}).RunAssigned(ctx, l.handle)
	}
	return c.Consumer(group, jobsTopic, client.ConsumerOptions{Workers: 32, OnSettled: l.settled}).Run(ctx, l.handle)
}

func nameOfJob(d *client.Delivery) jobName {
	number, _ := strconv.Atoi(d.Key())
	return jobName{d.Group(), number}
}

func (l *jobLedger) handle(ctx context.Context, d *client.Delivery) (err error) {
	name, faults := nameOfJob(d), l.faults.Load()
	l.begin(ctx, name)
	length := time.Millisecond
	if name.group == "plain" && name.number%longJobOneOf == 0 {
		length = longJob
	}
	if rig.Sleep(ctx, length) != nil {
		err = ctx.Err()
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	job := l.jobs[name]
	if job.running == ctx {
		job.running = nil
	}
	switch {
	case err != nil:
		l.verdict.Interrupted++
	case !job.handled:
		job.handled = true
		l.verdict.Lost--
		if l.faults.Load() != faults {
			l.verdict.RanThrough++
		}
	}
	return err
}

func (l *jobLedger) begin(ctx context.Context, name jobName) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if ctx.Err() != nil {
		return
	}
	job, o := l.jobs[name], jobGroups[name.group]
	if job.acked {
		l.verdict.AckedTwice++
	}
	if job.running != nil && job.running.Err() == nil {
		l.verdict.TwoHolders++
	}
	if before := l.jobs[jobName{name.group, name.number - jobKeys}]; (o.Ordered || o.Assigned) && before != nil && !before.handled {
		l.verdict.OutOfOrder++
	}
	job.running = ctx
}

func (l *jobLedger) settled(d *client.Delivery, err error) {
	if outcome, _ := d.Outcome(); err != nil || outcome != client.OutcomeAcked {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	job := l.jobs[nameOfJob(d)]
	if job.acked {
		l.verdict.AckedTwice++
	}
	job.acked = true
}

// drain waits until all jobs are handled, or for so long that the rest count as lost, and then stops the workers.
func (l *jobLedger) drain(ctx context.Context) error {
	l.sending.Wait()
	for began := time.Now(); time.Since(began) < 4*drainPatience && ctx.Err() == nil; time.Sleep(50 * time.Millisecond) {
		l.mu.Lock()
		left := l.verdict.Lost
		l.mu.Unlock()
		if left == 0 {
			break
		}
	}
	l.wait()
	return ctx.Err()
}

// wait stops the producer and the workers, and waits for them. The rounds must have stopped sending.
func (l *jobLedger) wait() {
	if l.stop != nil {
		l.stop()
	}
	l.sending.Wait()
	l.working.Wait()
}
