package replica

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/work/attempt"
)

const stepsName = "steps"

// stepLoad runs parents that save a value, sleep, gather children and wait for a signal. It fails the test if a step
// runs after it was saved, if a step sends a second child, or if a parent does not end with the sum of its children.
type stepLoad struct {
	c           *cluster
	web         *client.Client
	stopSending context.CancelFunc
	sending     sync.WaitGroup

	mu       sync.Mutex
	saved    map[client.MessageID]string // by parent: the value whose save was confirmed
	childOf  map[string]client.MessageID // by step key
	finished map[client.MessageID]bool   // parents that have computed the right sum
	parents  []client.MessageID
}

func (c *cluster) startStepLoad() *stepLoad {
	l := &stepLoad{
		c: c, web: c.dial(c.connect), saved: map[client.MessageID]string{}, childOf: map[string]client.MessageID{},
		finished: map[client.MessageID]bool{},
	}
	working, stopAll := context.WithCancel(c.t.Context())
	sending, stopSending := context.WithCancel(working)
	l.stopSending = stopSending
	must(c.t, l.web.CreateTopicWith(working, stepsName, client.TopicOptions{Queues: 2}))
	must(c.t, l.web.CreateGroupWith(working, stepsName, client.GroupOptions{
		Invisible: time.Minute, Heartbeat: time.Second, SessionTimeout: 6 * time.Second, BackOff: client.BackOffNone,
	}))
	consumer := c.dial(c.connect).Consumer(stepsName, stepsName, client.ConsumerOptions{Workers: 4, FinishWithin: -1})
	var workers sync.WaitGroup
	workers.Go(func() { _ = consumer.Run(working, l.handle) })
	l.sending.Go(func() {
		for producer := l.web.Producer(client.ProducerOptions{}); sending.Err() == nil; time.Sleep(time.Second) {
			l.sendAndSignal(working, producer)
		}
	})
	c.t.Cleanup(func() {
		stopAll()
		l.sending.Wait()
		workers.Wait()
	})
	return l
}

func (l *stepLoad) sendAndSignal(ctx context.Context, producer *client.Producer) {
	sent, err := producer.Send(ctx, &client.Message{Topic: stepsName, Tag: "parent"})
	if err != nil { // if it was stored all the same, it waits forever
		return
	}
	l.mu.Lock()
	l.parents = append(l.parents, sent.ID)
	l.mu.Unlock()
	for ; ctx.Err() == nil; time.Sleep(300 * time.Millisecond) {
		switch _, err := l.web.Signal(ctx, client.JobRef{ID: sent.ID}, "go", []byte("100")); {
		case err == nil, errors.Is(err, client.ErrJobEnded):
			return
		case errors.Is(err, client.ErrMessageNotFound) && l.hasFinished(sent.ID): // an answer was lost, and the job is deleted
			return
		case errors.Is(err, client.ErrMessageNotFound):
			l.c.t.Errorf("the signal for parent %s: %v", sent.ID, err)
			return
		}
	}
}

func (l *stepLoad) hasFinished(id client.MessageID) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.finished[id]
}

func (l *stepLoad) handle(ctx context.Context, d *client.Delivery) error {
	if d.Tag() == "child" {
		return l.runChild(d)
	}
	a, err := attempt.Begin(ctx, d, func(why error) error { return why })
	if err != nil {
		return err
	}
	if err = a.Finish(l.runParent(a, d)); errors.As(err, new(client.ErrReject)) {
		l.c.t.Errorf("parent %s is rejected: %v", d.ID, err)
	}
	return err
}

func (l *stepLoad) runChild(d *client.Delivery) error {
	l.mu.Lock()
	key := attempt.Key(d, "")
	if other, ok := l.childOf[key]; ok && other != d.ID {
		l.c.t.Errorf("one step has the children %s and %s", other, d.ID)
	}
	l.childOf[key] = d.ID
	l.mu.Unlock()
	body, _ := d.Body()
	return d.SetResult(body)
}

func (l *stepLoad) runParent(a *attempt.Attempt, d *client.Delivery) error {
	l.mu.Lock()
	confirmed := l.saved[d.ID]
	l.mu.Unlock()
	value, saved, err := a.Root.BeginRun("first")
	if err == nil && !saved {
		value, err = a.Root.Save("first", fmt.Append(nil, d.Token), 0)
	}
	if err != nil {
		return err
	}
	if confirmed != "" && (!saved || string(value) != confirmed) {
		l.c.t.Errorf("parent %s had saved %s, and now has %s (saved: %t)", d.ID, confirmed, value, saved)
	}
	l.mu.Lock()
	l.saved[d.ID] = string(value)
	l.mu.Unlock()

	if err := a.Root.Sleep("nap", 700*time.Millisecond); err != nil {
		return err
	}
	var children []attempt.Child
	for _, n := range []string{"1", "2", "4"} {
		children = append(children, attempt.Child{Key: n, Message: &client.Message{Topic: stepsName, Tag: "child", Body: []byte(n)}})
	}
	ended, _, err := a.Root.Gather("parts", children, 0)
	if err != nil {
		return err
	}
	signal, _, err := a.Root.Wait("go", attempt.Signal{})
	if err != nil {
		return err
	}
	sum, _ := strconv.Atoi(string(signal))
	for _, x := range ended {
		n, _ := strconv.Atoi(string(x.Value))
		sum += n
	}
	if sum != 107 {
		l.c.t.Errorf("parent %s has the signal %q and the children %+v", d.ID, signal, ended)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.finished[d.ID] = true
	return nil
}

// finish waits in a healed cluster until every confirmed parent has ended.
func (l *stepLoad) finish() {
	l.stopSending()
	l.sending.Wait()
	l.c.eventually("all parents have ended", 2*time.Minute, func() bool {
		return !slices.ContainsFunc(l.parents, func(id client.MessageID) bool { return !l.hasFinished(id) })
	})
}
