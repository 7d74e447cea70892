package replica

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/testing/testsize"
)

// resultLoad is the part of a simulation in which senders follow jobs. Each run of a handler emits a text that names the
// run, and returns its name as the result. Some jobs first go to a worker that freezes until another worker has them.
type resultLoad struct {
	c           *cluster
	stopSending context.CancelFunc
	stopAll     context.CancelFunc
	sending     sync.WaitGroup
	working     sync.WaitGroup

	mu       sync.Mutex
	runs     int
	runOf    map[*client.Delivery]string
	accepted map[client.MessageID]string // the run whose ack the broker has confirmed
	refused  map[string]bool             // the runs of the frozen worker whose ack it has refused
	got      map[client.MessageID]string // the result that a sender has received
	whole    int                         // senders that have received all output
}

const resultsName = "results" // of the topic and the group

// textOf returns the words that a run emits.
func textOf(run string) (words []string) {
	for i := range 8 {
		words = append(words, fmt.Sprintf("%s word %d. ", run, i))
	}
	return words
}

func (c *cluster) startResultLoad() *resultLoad {
	l := &resultLoad{
		c: c, runOf: map[*client.Delivery]string{}, accepted: map[client.MessageID]string{}, refused: map[string]bool{},
		got: map[client.MessageID]string{},
	}
	ctx, web := c.t.Context(), c.dial(c.connect)
	must(c.t, web.CreateTopicWith(ctx, resultsName, client.TopicOptions{Queues: 1}))
	must(c.t, web.CreateGroupWith(ctx, resultsName, client.GroupOptions{
		Invisible: time.Minute, Heartbeat: time.Second, SessionTimeout: 6 * time.Second, BackOff: client.BackOffNone,
		MaxFailures: 200, MaxExpiries: 200, MaxSessionLosses: 200,
	}))
	c.subscribe(web, resultsName, resultsName)
	working, stopAll := context.WithCancel(ctx)
	sending, stopSending := context.WithCancel(working)
	l.stopSending, l.stopAll = stopSending, stopAll
	consumer := c.dial(c.connect).Consumer(resultsName, resultsName, client.ConsumerOptions{
		Workers: 4, FinishWithin: -1,
		OnSettled: func(d *client.Delivery, err error) {
			if outcome, _ := d.Outcome(); err == nil && outcome == client.OutcomeAcked {
				l.locked(func() { l.accepted[d.ID] = l.runOf[d] })
			}
		},
	})
	frozen := c.dial(c.connect)
	l.working.Go(func() { _ = consumer.Run(working, l.handle) })
	l.working.Go(func() {
		for sending.Err() == nil {
			l.freezeWithAJob(working, frozen)
		}
	})
	for range 3 {
		l.sending.Go(func() {
			for sending.Err() == nil {
				l.sendAndFollow(working, web)
			}
		})
	}
	c.t.Cleanup(l.stop)
	return l
}

func (l *resultLoad) stop() {
	l.stopAll()
	l.sending.Wait()
	l.working.Wait()
}

func (l *resultLoad) locked(do func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	do()
}

func (l *resultLoad) newRun(d *client.Delivery) (run string) {
	l.locked(func() { l.runs++; run = fmt.Sprintf("run %d of %s", l.runs, d.ID) })
	return run
}

func (l *resultLoad) handle(_ context.Context, d *client.Delivery) error {
	run := l.newRun(d)
	for _, word := range textOf(run) {
		_ = d.Emit([]byte(word)) // it fails when the lease has ended
		time.Sleep(l.c.rnd.upTo(300 * time.Millisecond))
	}
	if err := d.SetResult([]byte(run)); err != nil || l.c.rnd.intN(5) == 0 {
		return errors.Join(err, errors.New("the model has crashed"))
	}
	l.locked(func() { l.runOf[d] = run })
	return nil
}

// freezeWithAJob takes a job, does nothing until its lease has long ended, and then tries to ack it.
func (l *resultLoad) freezeWithAJob(ctx context.Context, c *client.Client) {
	defer time.Sleep(time.Second)
	s, err := c.Register(ctx, resultsName, client.RegisterOptions{})
	if err != nil {
		return
	}
	defer s.Close(ctx)
	b, err := s.Pop(ctx, client.PopOptions{Topic: resultsName, Max: 1, Invisible: 200 * time.Millisecond, Await: 3 * time.Second})
	if err != nil || len(b.Deliveries) == 0 {
		return
	}
	d := b.Deliveries[0]
	run := l.newRun(d)
	_ = d.Emit([]byte(strings.Join(textOf(run), "")))
	time.Sleep(time.Second + l.c.rnd.upTo(3*time.Second))
	_ = d.SetResult([]byte(run))
	results, err := s.Ack(ctx, d)
	l.locked(func() {
		switch settledByOther := errors.Is(err, client.ErrAlreadySettled) && results[0].Token > d.Token; {
		case errors.Is(err, client.ErrStale) || settledByOther:
			l.refused[run] = true
		case err == nil: // a late ack counts while no other worker has had the job
			l.accepted[d.ID] = run
		}
	})
}

func (l *resultLoad) sendAndFollow(ctx context.Context, c *client.Client) {
	t := l.c.t
	sent, err := c.Producer(client.ProducerOptions{}).Send(ctx, &client.Message{Topic: resultsName})
	time.Sleep(l.c.rnd.upTo(time.Second)) // the reader joins late
	if err != nil {
		return
	}
	var text []byte
	end, err := c.Follow(ctx, client.JobRef{Topic: resultsName, ID: sent.ID}, func(chunk client.Chunk) error {
		if chunk.Restarted {
			text = nil
		}
		text = append(text, chunk.Data...)
		return nil
	})
	deleted := l.c.options.Retention.Age > 0 && errors.Is(err, client.ErrResultLost) && strings.Contains(err.Error(), "retention")
	if ctx.Err() != nil || deleted {
		return
	}
	want := strings.Join(textOf(string(end.Result)), "")
	switch {
	case err != nil || end.Ending != client.EndingDone || !strings.HasSuffix(string(end.Result), sent.ID.String()):
		t.Errorf("job %s has ended as %q with the result %q: %v", sent.ID, end.Ending, end.Result, err)
	case !strings.HasPrefix(want, string(text)) || end.OutputIncomplete != (len(text) < len(want)):
		t.Errorf("the output of %s is %q (incomplete: %v)", end.Result, text, end.OutputIncomplete)
	}
	l.locked(func() {
		if l.got[sent.ID] = string(end.Result); !end.OutputIncomplete {
			l.whole++
		}
	})
}

// finish heals the cluster, waits for the senders, and compares their results with the acks.
func (l *resultLoad) finish() {
	defer l.stop()
	t := l.c.t
	if t.Failed() {
		return
	}
	l.c.heal()
	l.stopSending()
	giveUp := time.AfterFunc(5*time.Minute, func() {
		t.Error("a sender still waits in a healed cluster")
		l.stopAll()
	})
	l.sending.Wait()
	giveUp.Stop()
	l.stop()
	for id, run := range l.got {
		if accepted, known := l.accepted[id]; l.refused[run] || known && accepted != run {
			t.Errorf("the sender got the result of %s, but the broker has accepted the ack of %q", run, accepted)
		}
	}
}

// Every second fault is a kill, and the others hand over the lead or cut the leader off.
func TestResultsAndOutputSurviveFailOvers(t *testing.T) {
	t.Parallel()
	tell(t, nil, func(t *testing.T, s *story) {
		l := s.startResultLoad()
		faults := testsize.Choose(4, 10, 100)
		for i := 0; i < faults && !t.Failed(); i++ {
			time.Sleep(2*time.Second + s.rnd.upTo(2*time.Second))
			switch leader := s.awaitLeader(); i % 4 {
			case 1:
				leader.handOver()
			case 3:
				s.net.isolate(leader)
				s.awaitSuccessor(leader)
			default:
				leader.kill()
				s.awaitSuccessor(leader)
			}
			s.heal()
		}
		l.finish()
		t.Logf("%d faults, %d leaders: %d results, %d of them with all output; %d acks of a frozen worker were refused",
			faults, s.terms.Load(), len(l.got), l.whole, len(l.refused))
		if len(l.got) < faults/2 || l.whole < len(l.got)/2 || faults >= 50 && len(l.refused) == 0 {
			t.Error("the load has met too few cases")
		}
	})
}

func TestANewLeaderGetsTheOutputOfAQuietHandler(t *testing.T) {
	tell(t, nil, func(t *testing.T, s *story) {
		job := client.JobRef{ID: s.send("prompt").ID}
		holder := s.register(s.Client)
		held := s.pop(holder)
		must(t, held[0].Emit([]byte("so far")))
		time.Sleep(time.Second)
		s.first.kill()
		s.eventually("the new leader has the output", 10*time.Second, func() bool {
			v, err := s.InspectJob(s.ctx, job)
			return err == nil && string(v.Output) == "so far"
		})

		must(t, held[0].SetResult([]byte("the answer")))
		s.ack(holder, held)
		s.heal()
		s.awaitLeader().kill()
		end, err := s.Follow(s.ctx, job, func(client.Chunk) error { return errors.New("the output has survived its leader") })
		if err != nil || string(end.Result) != "the answer" || !end.OutputIncomplete {
			t.Errorf("%+v, %v", end, err)
		}
	})
}
