package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/step"
	"github.com/leasemq/leasemq/client/task"
)

// branchingJob is a job with steps whose worker runs beside the test.
type branchingJob struct {
	stepJobs
	*task.Job[task.None]
	sentAt time.Time
}

type branches = map[string]func(context.Context) (int, error)

func withBranchingJob(t *testing.T, code func(context.Context) error, test func(*testing.T, *branchingJob)) {
	simulate(t, func(t *testing.T) {
		j := &branchingJob{stepJobs: stepJobs{t: t, b: newBroker(t)}}
		j.c = dial(t, j.b)
		branching := task.New[task.None]("branching", task.WithSteps())
		var mux task.Mux
		task.Handle(&mux, branching, func(ctx context.Context, _ task.None) error { return code(ctx) })
		ctx, stop := context.WithCancel(t.Context())
		stopped := make(chan error)
		go func() { stopped <- mux.Work(ctx, j.c) }()
		defer func() { stop(); <-stopped }()
		time.Sleep(time.Second)
		var err error
		j.sentAt = time.Now()
		if j.Job, err = branching.Send(ctx, j.c.Producer(client.ProducerOptions{}), task.None{}); err != nil {
			t.Fatal(err)
		}
		test(t, j)
	})
}

// lasting returns the function of a step that ends after d.
func lasting(d time.Duration, err error) func(context.Context) (int, error) {
	return func(ctx context.Context) (int, error) {
		select {
		case <-time.After(d):
			return 1, err
		case <-ctx.Done():
			return 0, ctx.Err()
		}
	}
}

// wantSteps checks the JSON of "message show" at a time after the send. A step is described by its name, its state, and
// the seconds of its beginning and its duration.
func (j *branchingJob) wantSteps(after time.Duration, want ...string) {
	j.t.Helper()
	time.Sleep(time.Until(j.sentAt.Add(after)))
	var shown statusWithSteps
	if err := json.Unmarshal([]byte(j.says(0, "message show -o json "+j.ID.String())), &shown); err != nil {
		j.t.Fatal(err)
	}
	var got []string
	for _, s := range slices.Concat(shown.Steps, shown.Running) {
		got = append(got, fmt.Sprintf("%s %s %.0f+%.0f", s.Name, s.State, s.BeganAt.Sub(j.sentAt).Seconds(), s.DurationS))
	}
	slices.Sort(got)
	if slices.Sort(want); !slices.Equal(got, want) {
		j.t.Fatalf("after %v, the steps are %q, want %q", after, got, want)
	}
}

func failBesideSlowBranch(ctx context.Context) error {
	step.Run(ctx, "plan", lasting(2*time.Second, nil))
	step.Parallel(ctx, branches{
		"a": runs("charge", lasting(time.Second, client.ErrReject("card declined"))),
		"b": runs("search", lasting(12*time.Second, nil)),
	})
	_, err := step.Run(ctx, "refund", lasting(10*time.Second, nil))
	return err
}

func TestMessageShowListsARunningStepAndTheFailureBesideIt(t *testing.T) {
	withBranchingJob(t, failBesideSlowBranch, func(t *testing.T, j *branchingJob) {
		j.wantSteps(time.Second, "plan running 0+1")
		j.wantSteps(2100*time.Millisecond, "plan done 0+2") // the broker still has the report that names it
		j.wantSteps(5*time.Second, "plan done 0+2", "charge failed 2+1", "search running 2+3")
		began := j.sentAt.Add(2 * time.Second).Format(time.DateTime)
		j.says(0, "message show "+j.ID.String(), "search run running "+began+" 3s", "charge run failed "+began+" 1s",
			"card declined")
		j.says(0, "message show "+j.ID.String(), `The job is running "search".`)
		if stored, err := j.Steps(t.Context()); len(stored) != 1 || err != nil {
			t.Errorf("a program gets the steps %+v and %v, want only the stored one", stored, err)
		}
	})
}

func TestARestartedBrokerLearnsOfTheRunningStepsAgain(t *testing.T) {
	withBranchingJob(t, failBesideSlowBranch, func(t *testing.T, j *branchingJob) {
		j.wantSteps(4*time.Second, "plan done 0+2", "charge failed 2+1", "search running 2+2")
		j.b.stop()
		time.Sleep(time.Second)
		j.b.start()
		j.wantSteps(10*time.Second, "plan done 0+2", "charge failed 2+1", "search running 2+8")
	})
}

func TestAFailureThatIsStoredLateKeepsItsTime(t *testing.T) {
	withBranchingJob(t, failBesideSlowBranch, func(t *testing.T, j *branchingJob) {
		j.wantSteps(16*time.Second, "plan done 0+2", "charge closed 2+1", "search done 2+12", "refund running 14+2")
		time.Sleep(10 * time.Second)
		j.b.stop()
		j.b.start()
		j.wantSteps(30*time.Second, "plan done 0+2", "charge closed 2+1", "search done 2+12", "refund done 14+10")
	})
}

func TestTheFailureOfADeadJobKeepsItsTime(t *testing.T) {
	code := func(ctx context.Context) error {
		_, err := step.Parallel(ctx, branches{
			"a": runs("charge", lasting(0, client.ErrReject("card declined"))),
			"b": runs("search", lasting(300*time.Millisecond, nil)),
		})
		return err
	}
	withBranchingJob(t, code, func(t *testing.T, j *branchingJob) {
		j.wantSteps(5*time.Second, "charge failed 0+0", "search done 0+0")
		stored, err := j.Steps(t.Context())
		if err != nil || stored[1].Name != "charge" || stored[1].EndedAt.Sub(j.sentAt) > 10*time.Millisecond {
			t.Errorf("the job was sent at %v, and has the steps %+v and %v", j.sentAt, stored, err)
		}
	})
}

func runs(name string, f func(context.Context) (int, error)) func(context.Context) (int, error) {
	return func(ctx context.Context) (int, error) { return step.Run(ctx, name, f) }
}

func awaits(signal string) func(context.Context) (int, error) {
	return func(ctx context.Context) (int, error) { return step.Wait[int](ctx, signal, time.Hour) }
}

func TestMessageShowListsRunningRetryingAndWaitingStepsTogether(t *testing.T) {
	code := func(ctx context.Context) error {
		_, err := step.Parallel(ctx, branches{
			"a": runs("model", lasting(3*time.Second, client.RetryAfter(errors.New("overloaded"), time.Minute))),
			"b": runs("search", lasting(12*time.Second, nil)),
			"c": awaits("approved"),
		})
		return err
	}
	withBranchingJob(t, code, func(t *testing.T, j *branchingJob) {
		show, began := "message show "+j.ID.String(), j.sentAt.Format(time.DateTime)
		j.wantSteps(5*time.Second, "model failed 0+3", "search running 0+5", "approved open 0+3600")
		j.says(0, show, "model run retrying (1 failed try) "+began+" 3s 58s", `The job is running "search".`,
			`The job will retry "model".`, `The job waits for the signal "approved".`)
		j.says(0, show+" -o json", `"failures":1`, `"awaited":true`)

		j.wantSteps(20*time.Second, "model failed 0+3", "search done 0+12", "approved open 0+3600")
		j.says(0, show, "tasks retrying", `The job will retry "model".`, `waits for the signal "approved".`, "message signal")
		j.says(0, "retry list --group tasks", "in 43s", `step "model": overloaded`)

		j.wantSteps(65*time.Second, "model failed 0+3", "model running 63+2", "search done 0+12", "approved open 0+3600")
		j.says(0, show, "model run failed "+began, "model run running (try 2)")

		j.says(0, "message cancel "+j.ID.String())
		time.Sleep(5 * time.Second)
		if out := j.says(0, show, "cancelled"); strings.Contains(out, "retrying") || strings.Contains(out, "The job w") {
			t.Errorf("a cancelled job is shown as\n%s", out)
		}
	})
}

func TestASuspendedJobIsFoundByEachStepThatItWaitsFor(t *testing.T) {
	code := func(ctx context.Context) error {
		_, err := step.Parallel(ctx, branches{"a": awaits("legal"), "b": awaits("finance")})
		return err
	}
	withBranchingJob(t, code, func(t *testing.T, j *branchingJob) {
		time.Sleep(2 * time.Second)
		for _, name := range []string{"legal", "finance"} {
			signal := fmt.Sprintf("the signal %q", name)
			j.says(0, "message show "+j.ID.String(), signal)
			j.says(0, "group suspended tasks --step "+name, j.ID.String(), signal+" and other steps")
		}
		j.says(0, "group suspended tasks -o json", `"waits_for_several":true`)
		j.says(0, "group suspended tasks --step other -o json", "[]")
	})
}
