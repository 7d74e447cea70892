package step_test

import (
	"context"
	"encoding/json/v2"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/step"
	"github.com/leasemq/leasemq/client/task"
)

// scenario is described in testdata/scenarios/README.md. The tests of the Python package run the same files.
type scenario struct {
	Program       []instruction `json:"program"`
	Stages        []stage       `json:"stages"`
	NeedsParallel bool          `json:"needs_parallel"`
}

type instruction struct {
	Run          string          `json:"run"`
	Fail         string          `json:"fail"`
	Sleep        string          `json:"sleep"`
	Wait         string          `json:"wait"`
	Call         string          `json:"call"`
	Parallel     [][]instruction `json:"parallel"`
	Try          []instruction   `json:"try"`
	Catch        []instruction   `json:"catch"`
	Fails        int             `json:"fails"`
	Retries      *int            `json:"retries"`
	RetryAfterMs int             `json:"retry_after_ms"`
	TimesOut     bool            `json:"times_out"`
}

type stage struct {
	Signal string         `json:"signal"`
	State  string         `json:"state"`
	Waits  []string       `json:"waits"`
	Error  string         `json:"error"`
	Calls  map[string]int `json:"calls"`
}

type childCall struct {
	Name  string `json:"name"`
	Fails bool   `json:"fails"`
}

var scenarioChild = task.NewWithResult[childCall, int]("scenario.child", task.Retries(0))

// interpreter runs the program of a scenario. world.mu guards its maps.
type interpreter struct {
	*world
	calls map[string]int
	dueAt map[string]time.Time // of the next try of each function
}

func (in *interpreter) runProgram(ctx context.Context, program []instruction) error {
	for _, x := range program {
		if err := in.runInstruction(ctx, x); err != nil {
			return err
		}
	}
	return nil
}

func (in *interpreter) runInstruction(ctx context.Context, x instruction) error {
	switch {
	case x.Run != "":
		var options []step.Option
		if x.Retries != nil {
			options = append(options, step.Retries(*x.Retries))
		}
		return errorOf(step.Try(ctx, x.Run, func(context.Context) (int, error) { return 0, in.function(x) }, options...))
	case x.Fail != "":
		return errorOf(in.failing(x.Fail, x.Fails)(ctx))
	case x.Sleep != "":
		return step.Sleep(ctx, x.Sleep, time.Second)
	case x.Wait != "" && x.TimesOut:
		if _, err := step.Wait[string](ctx, x.Wait, time.Second); failure(err) == nil {
			return err
		}
		return nil
	case x.Wait != "":
		return errorOf(step.Wait[string](ctx, x.Wait, 0))
	case x.Call != "":
		return errorOf(step.Call(ctx, x.Call, scenarioChild, childCall{x.Call, x.Fails > 0}))
	case x.Try != nil:
		if err := in.runProgram(ctx, x.Try); failure(err) == nil {
			return err
		}
		return in.runProgram(ctx, x.Catch)
	}
	all := branches{}
	for i, program := range x.Parallel {
		all[fmt.Sprint(i)] = func(ctx context.Context) (string, error) { return "", in.runProgram(ctx, program) }
	}
	return errorOf(step.Parallel(ctx, all))
}

func (in *interpreter) function(x instruction) error {
	in.mu.Lock()
	defer in.mu.Unlock()
	if early := time.Until(in.dueAt[x.Run]); early > 0 && in.queue == nil {
		in.Errorf("step %q runs %v before its time", x.Run, early)
	}
	if in.calls[x.Run]++; in.calls[x.Run] > x.Fails {
		return nil
	}
	err := errors.New(x.Run + " has failed")
	if delay := time.Duration(x.RetryAfterMs) * time.Millisecond; delay > 0 {
		in.dueAt[x.Run] = time.Now().Add(delay)
		return client.RetryAfter(err, delay)
	}
	return err
}

func (in *interpreter) child(_ context.Context, call childCall) (int, error) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.calls[call.Name]++; call.Fails {
		return 0, errors.New(call.Name + " has failed")
	}
	return 0, nil
}

func (in *interpreter) checkStage(job *task.Job[string], want stage) {
	if want.Signal != "" {
		in.must(job.Signal(in.ctx, want.Signal, "yes"))
	}
	const mostSleepsInSequence = 10
	for range mostSleepsInSequence {
		in.passNap()
	}
	in.wantState(job.ID, want.State)
	if want.State == "dead" {
		in.wantDead(job, want.Error)
	}
	if want.State == "suspended" {
		steps, err := job.Steps(in.ctx)
		in.must(err)
		var waits []string
		for _, s := range steps {
			if s.State == client.StepOpen {
				waits = append(waits, s.Name)
			}
		}
		if slices.Sort(waits); !slices.Equal(waits, want.Waits) {
			in.Errorf("the job waits for %q, want %q", waits, want.Waits)
		}
	}
	in.mu.Lock()
	defer in.mu.Unlock()
	if !maps.Equal(in.calls, want.Calls) {
		in.Errorf("the calls are %v, want %v", in.calls, want.Calls)
	}
}

func readScenarios(t *testing.T) map[string]scenario {
	paths, _ := filepath.Glob("testdata/scenarios/*.json")
	if len(paths) == 0 {
		t.Fatal("there are no scenarios")
	}
	scenarios := map[string]scenario{}
	for _, path := range paths {
		data, err := os.ReadFile(path)
		if err == nil {
			err = json.Unmarshal(data, &scenarios, json.RejectUnknownMembers(true))
		}
		if err != nil {
			t.Fatalf("%s: %v", path, err)
		}
	}
	return scenarios
}

func TestTheBrokerAndTasktestFollowTheSharedScenarios(t *testing.T) {
	for name, s := range readScenarios(t) {
		t.Run(name, func(t *testing.T) {
			inBothWorlds(t, func(w *world) {
				in := &interpreter{world: w, calls: map[string]int{}, dueAt: map[string]time.Time{}}
				task.HandleWithResult(w.mux, scenarioChild, in.child)
				job := w.startTask(func(ctx context.Context) (string, error) {
					return "", in.runProgram(ctx, s.Program)
				}, task.WithSteps(), task.Retries(2))
				for i, want := range s.Stages {
					if in.checkStage(job, want); w.Failed() {
						w.Fatalf("stage %d has failed", i+1)
					}
				}
			})
		})
	}
}
