package main

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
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
		"a": func(ctx context.Context) (int, error) {
			return step.Run(ctx, "charge", lasting(time.Second, client.ErrReject("card declined")))
		},
		"b": func(ctx context.Context) (int, error) { return step.Run(ctx, "search", lasting(12*time.Second, nil)) },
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
