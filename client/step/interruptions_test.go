package step_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/internal/memsteps"
	"github.com/leasemq/leasemq/client/step"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/protocol"
)

// code is a part of a random job. Its value describes all that it has seen.
type code func(ctx context.Context, t *trial) (string, error)

// generator builds random jobs.
type generator struct {
	*rand.Rand
	numSteps int
}

func (g *generator) name() string {
	g.numSteps++
	return fmt.Sprint("step ", g.numSteps)
}

// function is a step that succeeds, always fails, rejects, or fails once if it may.
func (g *generator) function(mayFailOnce bool) code {
	name, kind := g.name(), g.IntN(8)
	return func(ctx context.Context, t *trial) (string, error) {
		return step.Run(ctx, name, func(context.Context) (string, error) {
			t.emit(name, "a")
			defer t.emit(name, "b")
			switch calls := t.call(name); {
			case kind == 0:
				return "", client.ErrReject(name)
			case kind == 1, kind == 2 && mayFailOnce && calls == 1:
				return "", errors.New(name)
			}
			return name, nil
		})
	}
}

// code returns a random part. Only one branch of a parallel may sleep, because two cannot wait at once.
func (g *generator) code(depth int, maySleep bool) code {
	switch kind := g.IntN(10); {
	case depth == 0 || kind == 0:
		if maySleep && g.IntN(3) == 0 {
			name := g.name()
			return func(ctx context.Context, _ *trial) (string, error) { return "", step.Sleep(ctx, name, nap) }
		}
		return g.function(true)
	case kind <= 3:
		first, second, outside := g.code(depth-1, maySleep), g.code(depth-1, maySleep), "after "+g.name()
		return func(ctx context.Context, t *trial) (string, error) {
			a, err := first(ctx, t)
			if err != nil {
				return a, err
			}
			t.emit(outside, "c")
			b, err := second(ctx, t)
			return a + ", " + b, err
		}
	case kind <= 5:
		return g.catch(g.code(depth-1, maySleep), g.code(depth-1, maySleep))
	case kind == 6: // a retry pauses the other goroutine, whose first try can therefore be the last of their shared count
		return inGoroutines(g.function(false), g.function(false))
	}
	parts := []code{g.code(depth-1, maySleep), g.code(depth-1, false), g.code(depth-1, false)}
	return func(ctx context.Context, t *trial) (string, error) {
		all := branches{}
		for i, part := range parts {
			all[fmt.Sprint(i)] = func(ctx context.Context) (string, error) { t.dawdle(); return part(ctx, t) }
		}
		return parallel(ctx, all)
	}
}

// catch compensates for a failure. It saves what it has seen, and checks that every replay sees the same.
func (g *generator) catch(body, compensation code) code {
	name := g.name()
	return func(ctx context.Context, t *trial) (string, error) {
		value, err := body(ctx, t)
		if failure(err) == nil {
			return value, err
		}
		seen := fmt.Sprint(value, " ", err, " ", failure(err).Branches)
		saved, err := step.Run(ctx, name, func(context.Context) (string, error) { t.call(name); return seen, nil })
		if err != nil {
			return "", err
		}
		if saved != seen {
			t.Errorf("%s has compensated for %q, but a replay sees %q", name, saved, seen)
		}
		return compensation(ctx, t)
	}
}

// inGoroutines is the recipe that waits for the job's own goroutines.
func inGoroutines(parts ...code) code {
	return func(ctx context.Context, t *trial) (string, error) {
		values, errs := make([]string, len(parts)), make([]error, len(parts))
		var running sync.WaitGroup
		for i, part := range parts {
			running.Go(func() { t.dawdle(); values[i], errs[i] = part(ctx, t) })
		}
		running.Wait()
		return strings.Join(values, " & "), errors.Join(errs...)
	}
}

// trial runs one job to its end. It stands between the job and its steps, so that it can kill the worker at any request.
type trial struct {
	*testing.T
	*memsteps.Store
	delivery *client.Delivery

	mu       sync.Mutex
	timing   *rand.Rand
	calls    map[string]int
	moment   int // counts the moments before and after each change of the steps
	killAt   int
	isKilled bool
	failures int
}

func (t *trial) dawdle() {
	t.mu.Lock()
	d := time.Duration(t.timing.IntN(3)) * 200 * time.Millisecond
	t.mu.Unlock()
	time.Sleep(d)
}

// call counts a call of a step's function.
func (t *trial) call(name string) int {
	if len(t.List(name).Steps) > 0 {
		t.Errorf("%s runs although it is saved", name)
	}
	t.dawdle()
	t.mu.Lock()
	defer t.mu.Unlock()
	t.calls[name]++
	return t.calls[name]
}

func (t *trial) Change(changes []plumbing.StepChange) (results []protocol.StepResult, full bool, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	survives := func() bool {
		t.moment++
		t.isKilled = t.isKilled || t.moment == t.killAt
		return !t.isKilled
	}
	for i := range changes {
		if !survives() {
			return nil, false, client.ErrStale
		}
		one, _, err := t.Store.Change(changes[i : i+1])
		if err != nil {
			return nil, false, err
		}
		if results = append(results, one...); one[0].Added {
			t.failures = 0
		}
	}
	if !survives() {
		return nil, false, client.ErrStale
	}
	return results, false, nil
}

// run returns the job's end under the key "end", and its saved steps under their names.
func (t *trial) run(job code) map[string]string {
	offline, end := clienthook.Of[*client.Delivery](nil), ""
	payload, err := clienthook.Of[*client.Producer](nil).EncodeOffline(&client.Message{Topic: "jobs"})
	if err != nil {
		t.Fatal(err)
	}
	h := step.Handler(func(ctx context.Context, d *client.Delivery) error {
		d.LimitRetries(2)
		t.delivery = d
		value, err := job(ctx, t)
		if end = fmt.Sprint(value, " ", err); failure(err) != nil {
			return nil
		}
		return err
	})
	for range 1000 {
		t.BeginAttempt()
		d := offline.DeliverOffline(payload, "jobs", nil, t)
		d.HasSteps, d.Failures, t.isKilled = t.HasSteps(), t.failures, false
		r := offline.RunOffline(t.Context(), func(ctx context.Context, _ []*client.Delivery) error { return h(ctx, d) }, []*client.Delivery{d}, 0)[0]
		switch outcome := client.Outcome(r.Outcome); {
		case t.isKilled:
		case outcome == client.OutcomeSuspended:
			t.Clock.AdvanceTo(t.Waiting().Deadline)
		case outcome == client.OutcomeFailed:
			t.failures++
		case outcome == client.OutcomeAcked:
			state := map[string]string{"end": end}
			for _, s := range t.List("").Steps {
				state[s.Name] = fmt.Sprintf("%s %s %s", s.Kind, s.State, s.Value)
			}
			t.addOutput(state, r.Output)
			return state
		default:
			t.Fatalf("the job is %s: %v", outcome, r.Err)
		}
	}
	t.Fatal("the job does not end")
	return nil
}

func TestAJobThatIsKilledAtAnyStepEndsAsOneThatIsNot(t *testing.T) {
	random := testsize.Rand(t)
	synctest.Test(t, func(t *testing.T) {
		newTrial := func(killAt int) *trial {
			return &trial{
				T: t, Store: memsteps.New(new(memsteps.Clock), nil), killAt: killAt, calls: map[string]int{},
				timing: rand.New(rand.NewPCG(random.Uint64(), 0)),
			}
		}
		for n := range testsize.Choose(10, 25, 2000) {
			job, whole := (&generator{Rand: random}).code(3, true), newTrial(0)
			want := whole.run(job)
			for killAt := 1; killAt <= whole.moment; killAt++ {
				if got := newTrial(killAt).run(job); !maps.Equal(got, want) {
					t.Fatalf("job %d, killed at moment %d, ends with\n%q, want\n%q", n, killAt, got, want)
				}
			}
		}
	})
}
