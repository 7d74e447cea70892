package step_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/step"
	"github.com/leasemq/leasemq/client/task"
	"github.com/leasemq/leasemq/internal/testing/testsize"
)

// timedJob is a random job of nested branches whose steps fail, sleep and wait. It checks when and how often they run.
type timedJob struct {
	*world
	random    *rand.Rand
	numSteps  int
	signals   map[string]time.Duration // when each is sent
	wantCalls map[string]int

	mu    sync.Mutex
	dueAt map[string]time.Time // of the next try of a function, or of what follows a sleep
}

type part = func(context.Context) (string, error)

// mostLateness covers the broker's patience with many waits, and deploys.
const mostLateness = 4 * time.Second

func (j *timedJob) name() string {
	j.numSteps++
	return fmt.Sprint("step ", j.numSteps)
}

func (j *timedJob) duration() time.Duration { return time.Duration(1+j.random.IntN(20)) * time.Second }

// checkDue checks that a step continues at its time, if it has one. next is its following time.
func (j *timedJob) checkDue(name string, next time.Time) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if due := j.dueAt[name]; !due.IsZero() && (time.Now().Before(due) || time.Since(due) > mostLateness) {
		j.Errorf("%s continues %v after its time", name, time.Since(due))
	}
	j.dueAt[name] = next
}

// function fails a few times. If that uses up its tries, its branch goes on without its value.
func (j *timedJob) function() part {
	name, failures, retries, delay := j.name(), j.random.IntN(4), j.random.IntN(4), j.duration()
	j.wantCalls[name] = min(failures, retries) + 1
	return func(ctx context.Context) (string, error) {
		_, err := step.Try(ctx, name, func(context.Context) (string, error) {
			j.checkDue(name, time.Now().Add(delay))
			if j.count(name) <= failures {
				return "", client.RetryAfter(errors.New("busy"), delay)
			}
			return name, nil
		}, step.Retries(retries))
		if failure(err) != nil {
			return "", nil
		}
		return "", err
	}
}

// pause is a sleep or a wait for a signal, with a step after it that checks the time.
func (j *timedJob) pause(isSleep bool) part {
	name, length := j.name(), j.duration()
	if !isSleep {
		j.signals[name] = length
	}
	began := time.Now()
	j.wantCalls["after "+name] = 1
	return func(ctx context.Context) (_ string, err error) {
		if j.count("reach "+name) == 1 && (isSleep || time.Since(began) < length) {
			due := time.Now().Add(length)
			if !isSleep {
				due = began.Add(length)
			}
			j.checkDue(name, due)
		}
		if isSleep {
			err = step.Sleep(ctx, name, length)
		} else {
			_, err = step.Wait[string](ctx, name, 0)
		}
		if err != nil {
			return "", err
		}
		return "", step.Do(ctx, "after "+name, func(context.Context) error {
			j.checkDue(name, time.Time{})
			j.count("after " + name)
			return nil
		})
	}
}

func (j *timedJob) part(depth int) part {
	switch kind := j.random.IntN(6); {
	case depth == 0 && kind < 4:
		return j.function()
	case depth == 0:
		return j.pause(kind == 4)
	case kind < 3:
		first, second := j.part(depth-1), j.part(depth-1)
		return func(ctx context.Context) (string, error) {
			if _, err := first(ctx); err != nil {
				return "", err
			}
			return second(ctx)
		}
	}
	all := branches{"a": j.part(depth - 1), "b": j.part(depth - 1), "c": j.part(depth - 1)}
	return func(ctx context.Context) (string, error) { return "", errorOf(parallel(ctx, all)) }
}

func TestEveryStepOfARandomJobRunsAtItsTimeAndAsOftenAsItsTriesAllow(t *testing.T) {
	seed := testsize.Seed()
	t.Log("seed", seed)
	for n := range uint64(testsize.Choose(3, 10, 500)) {
		onBroker(t, func(w *world) {
			j := &timedJob{
				world: w, random: rand.New(rand.NewPCG(seed, n)),
				signals: map[string]time.Duration{}, wantCalls: map[string]int{}, dueAt: map[string]time.Time{},
			}
			job := w.startTask(j.part(3), task.WithSteps(), task.Retries(0))
			var senders sync.WaitGroup
			for name, delay := range j.signals {
				senders.Go(func() {
					time.Sleep(delay)
					if err := job.Signal(w.ctx, name, "yes"); err != nil {
						w.Error(err)
					}
				})
			}
			for range 3 {
				time.Sleep(j.duration())
				w.deploy(w.mux)
			}
			senders.Wait()
			ctx, cancel := context.WithTimeout(w.ctx, 10*time.Minute)
			defer cancel()
			if _, err := job.Wait(ctx); err != nil {
				w.Fatalf("job %d: %v", n, err)
			}
			for name, want := range j.wantCalls {
				w.wantCount(name, want)
			}
		})
	}
}
