package replica

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
)

// outcomes is the part of a simulation in which handlers hang and jobs are cancelled. It has its own topic and group.
// It checks that every hung handler of a busy worker is cancelled, and that no leader reports a wrong ending.
type outcomes struct {
	c           *cluster
	admin       *client.Client
	stopSending context.CancelFunc
	stopAll     context.CancelFunc
	sending     sync.WaitGroup
	working     sync.WaitGroup
	mu          sync.Mutex
	hanging     int                                // handlers that wait for their cancellation
	returned    map[client.MessageID]bool          // a handler has succeeded
	told        map[client.MessageID]client.Ending // the ending that a client was told
}

const outcomesName = "outcomes" // of the topic and the group

func (c *cluster) startOutcomes() *outcomes {
	o := &outcomes{
		c: c, admin: c.dial(c.connect), returned: map[client.MessageID]bool{}, told: map[client.MessageID]client.Ending{},
	}
	ctx := c.t.Context()
	must(c.t, o.admin.CreateTopicWith(ctx, outcomesName, client.TopicOptions{Queues: 1}))
	must(c.t, o.admin.CreateGroupWith(ctx, outcomesName, client.GroupOptions{
		Invisible: time.Hour, Heartbeat: time.Second, SessionTimeout: 6 * time.Second, BackOff: client.BackOffNone,
		MaxExpiries: 200, MaxSessionLosses: 200, Stalled: 5 * time.Second, OnStalled: client.OnStalledRelease,
	}))
	c.subscribe(o.admin, outcomesName, outcomesName)
	working, stopAll := context.WithCancel(ctx)
	sending, stopSending := context.WithCancel(working)
	o.stopSending, o.stopAll = stopSending, stopAll
	consumer := c.dial(c.connect).Consumer(outcomesName, outcomesName, client.ConsumerOptions{
		Workers: 64, FinishWithin: -1,
		OnSettled: func(d *client.Delivery, err error) {
			if outcome, _ := d.Outcome(); err == nil && outcome == client.OutcomeAcked {
				o.tell(d.ID, client.EndingDone)
			}
		},
	})
	o.working.Go(func() { _ = consumer.Run(working, o.handle) })
	o.sending.Go(func() { o.send(sending) })
	c.t.Cleanup(o.stop)
	return o
}

func (o *outcomes) stop() {
	o.stopAll()
	o.sending.Wait()
	o.working.Wait()
}

func (o *outcomes) locked(do func()) {
	o.mu.Lock()
	defer o.mu.Unlock()
	do()
}

func (o *outcomes) handle(ctx context.Context, d *client.Delivery) error {
	switch {
	case d.Key() == "busy": // its progress keeps the session from stalling entirely
		began := time.Now()
		for ; ctx.Err() == nil; time.Sleep(500 * time.Millisecond) {
			d.Progress("")
		}
		if errors.Is(context.Cause(ctx), client.ErrReleased) {
			o.c.t.Errorf("the lease of a handler that has made progress since %s was released after %v",
				began.Format(time.TimeOnly+".000"), time.Since(began))
		}
		return ctx.Err()
	case d.Key() == "hang" && d.Attempt == 1:
		o.locked(func() { o.hanging++ })
		defer o.locked(func() { o.hanging-- })
		<-ctx.Done()
		return ctx.Err()
	}
	o.locked(func() { o.returned[d.ID] = true })
	return nil
}

// tell notes the ending of a job, which must not contradict an earlier one.
func (o *outcomes) tell(id client.MessageID, ending client.Ending) {
	o.mu.Lock()
	defer o.mu.Unlock()
	switch before := o.told[id]; {
	case before != "" && before != ending:
		o.c.t.Errorf("message %v was %s, and is now %q", id, before, ending)
	case ending == client.EndingDone && !o.returned[id]:
		o.c.t.Errorf("message %v is done, but no handler has succeeded", id)
	case ending != client.EndingDone && ending != client.EndingCancelled:
		o.c.t.Errorf("message %v is %q", id, ending)
	}
	o.told[id] = ending
}

// send sends jobs, cancels some, and looks up recent ones. Any of its requests may fail.
func (o *outcomes) send(ctx context.Context) {
	rnd, p := o.c.rnd, o.admin.Producer(client.ProducerOptions{})
	_, _ = p.Send(ctx, &client.Message{Topic: outcomesName, Key: "busy"})
	var recent []client.MessageID
	for ; ctx.Err() == nil; time.Sleep(rnd.upTo(time.Second)) {
		sent, err := p.Send(ctx, &client.Message{Topic: outcomesName, Key: []string{"hang", "quick"}[rnd.intN(2)]})
		if err != nil {
			continue
		}
		recent = append(recent[max(len(recent)-8, 0):], sent.ID)
		if rnd.intN(2) == 0 {
			id := recent[rnd.intN(len(recent))]
			if jobs, _ := o.admin.CancelJob(ctx, client.JobRef{ID: id, Group: outcomesName}); len(jobs) == 1 && jobs[0].Cancelled {
				o.tell(id, client.EndingCancelled)
			}
		}
		o.lookUp(ctx, recent[rnd.intN(len(recent))])
	}
}

func (o *outcomes) lookUp(ctx context.Context, id client.MessageID) {
	var before client.Ending
	o.locked(func() { before = o.told[id] })
	if m, err := o.admin.FindJob(ctx, client.JobRef{ID: id}); err == nil && (before != "" || m.Groups[0].Ending != "") {
		o.tell(id, m.Groups[0].Ending)
	}
}

// finish heals the cluster, and waits until only the busy job is open. Leases last an hour, so they cannot expire.
func (o *outcomes) finish() {
	defer o.stop()
	if o.c.t.Failed() {
		return
	}
	o.c.heal()
	o.stopSending()
	o.sending.Wait()
	hanging, open := 0, uint64(0)
	for began := time.Now(); time.Since(began) < 5*time.Minute; time.Sleep(time.Second) {
		rows, err := o.admin.Backlog(o.c.t.Context(), client.BacklogFilter{Topic: outcomesName})
		must(o.c.t, err)
		o.locked(func() { hanging, open = o.hanging, rows[0].Open })
		if hanging == 0 && open <= 1 {
			return
		}
	}
	o.c.t.Errorf("%d handlers still hang, and %d jobs are open", hanging, open)
	o.logOpenJobs()
}

// logOpenJobs shows where the open jobs are stuck, because the seed of a run may not repeat its failure. The upper half
// of a token is the epoch of the leader that granted the lease.
func (o *outcomes) logOpenJobs() {
	t := o.c.t
	rows, err := o.admin.Backlog(t.Context(), client.BacklogFilter{Topic: outcomesName})
	t.Logf("backlog: %+v, error: %v", rows, err)
	for x, err := range admin.Leases(t.Context(), o.admin, outcomesName, admin.LeaseQuery{}) {
		must(t, err)
		o.locked(func() { t.Logf("lease of epoch %d: %+v, handled: %v", x.Token>>32, x, o.returned[x.ID]) })
	}
}

func TestEndingsSurviveAFailOver(t *testing.T) {
	tell(t, nil, func(t *testing.T, s *story) {
		done, cancelled := s.send("done"), s.send("cancelled")
		session := s.register(s.Client)
		s.ack(session, s.pop(session)[:1])
		_, err := s.CancelJob(s.ctx, client.JobRef{ID: cancelled.ID, Group: "g"})
		must(t, err)
		s.failOvers(func() {
			for id, want := range map[client.MessageID]client.Ending{
				done.ID: client.EndingDone, cancelled.ID: client.EndingCancelled,
			} {
				m, err := s.FindJob(s.ctx, client.JobRef{ID: id})
				if must(t, err); m.Groups[0].Ending != want {
					t.Errorf("the ending is %q, want %q", m.Groups[0].Ending, want)
				}
			}
		})
	})
}

// A handler that hangs before a fail-over is released by the new leader, and its neighbour keeps its lease.
func TestHungHandlerIsReleasedAfterAFailOver(t *testing.T) {
	tell(t, nil, func(t *testing.T, s *story) {
		must(t, s.UpdateGroupWith(s.ctx, "g", client.GroupOptions{
			Stalled: 5 * time.Second, OnStalled: client.OnStalledRelease,
		}))
		s.send("hang")
		s.send("busy")
		ctx, stop := context.WithCancel(s.ctx)
		var running sync.WaitGroup
		defer running.Wait()
		defer stop()
		started, ended := make(chan bool, 2), make(chan *client.Delivery, 2)
		consumer := s.dial(s.connect).Consumer("g", topic, client.ConsumerOptions{Workers: 2, FinishWithin: -1, NoWill: true})
		running.Go(func() {
			_ = consumer.Run(ctx, func(ctx context.Context, d *client.Delivery) error {
				if d.Attempt > 1 {
					return nil
				}
				for started <- true; ctx.Err() == nil; time.Sleep(500 * time.Millisecond) {
					if d.Offset == 1 {
						d.Progress("")
					}
				}
				if errors.Is(context.Cause(ctx), client.ErrReleased) {
					ended <- d
				}
				return ctx.Err()
			})
		})
		<-started
		<-started
		s.first.kill()
		s.awaitSuccessor(s.first)
		time.Sleep(15 * time.Second)
		if len(ended) != 1 || (<-ended).Offset != 0 {
			t.Error("the new leader did not release exactly the hung handler")
		}
	})
}
