package step_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/step"
	"github.com/leasemq/leasemq/client/task"
)

// reader follows a job as the manual says. In a test queue, it reads the output of the job's latest attempt.
type reader struct {
	w    *world
	id   client.MessageID
	done chan struct{}

	mu           sync.Mutex
	text         string
	numRestarts  int
	isIncomplete bool
}

func (w *world) follow(job *task.Job[string]) *reader {
	r := &reader{w: w, id: job.Ref().ID, done: make(chan struct{})}
	if w.queue != nil {
		close(r.done)
		return r
	}
	go func() {
		defer close(r.done)
		end, _ := w.client.Follow(w.ctx, job.Ref(), func(chunk client.Chunk) error {
			r.mu.Lock()
			defer r.mu.Unlock()
			if chunk.Restarted {
				r.text, r.numRestarts = "", r.numRestarts+1
			}
			r.text += string(chunk.Data)
			return nil
		})
		r.isIncomplete = end.OutputIncomplete
	}()
	return r
}

func (r *reader) shown() (text string, numRestarts int) {
	if r.w.queue != nil {
		for _, job := range r.w.queue.Jobs() {
			if job.ID == r.id {
				return string(job.Attempts[len(job.Attempts)-1].Output), 0
			}
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.text, r.numRestarts
}

func (r *reader) shows(want string) {
	r.w.Helper()
	if text, _ := r.shown(); text != want {
		r.w.Errorf("the reader shows %.100q, want %.100q", text, want)
	}
}

func (r *reader) endsWith(want string) {
	r.w.Helper()
	<-r.done
	if r.shows(want); r.isIncomplete {
		r.w.Error("the output is reported as incomplete")
	}
}

// emit emits the words of a text one by one, slowly enough that each reaches the reader.
func emit(ctx context.Context, text string) error {
	for word := range strings.SplitAfterSeq(text, " ") {
		if err := task.Delivery(ctx).Emit([]byte(word)); err != nil {
			return err
		}
		time.Sleep(50 * time.Millisecond)
	}
	return nil
}

func say(ctx context.Context, name, text string) error {
	return step.Do(ctx, name, func(ctx context.Context) error { return emit(ctx, text) })
}

func sayAndReject(ctx context.Context, name, text string) error {
	return step.Do(ctx, name, func(ctx context.Context) error {
		return errors.Join(emit(ctx, text), client.ErrReject("the stream broke"))
	})
}

func TestAReaderKeepsTheOutputOfSavedStepsThroughSuspensions(t *testing.T) {
	inBothWorlds(t, func(w *world) {
		job := w.start(func(ctx context.Context) (string, error) {
			return "", errors.Join(
				emit(ctx, "Hello. "), say(ctx, "look", "Let me look. "), step.Sleep(ctx, "think", nap),
				say(ctx, "answer", "It is in stock."), step.Sleep(ctx, "linger", nap),
			)
		})
		early := w.follow(job)
		w.settle()
		early.shows("Hello. Let me look. ")
		if w.queue == nil { // a deploy, during which the job is suspended for much longer than output is usually kept
			w.stopWorker()
			time.Sleep(5 * time.Minute)
			late := w.follow(job)
			w.settle()
			late.shows("Hello. Let me look. ")
			w.deploy(w.mux)
		}
		w.wantResult(job, "")
		early.endsWith("Hello. Let me look. It is in stock.")
		w.follow(job).endsWith("Hello. Let me look. It is in stock.")
		if _, numRestarts := early.shown(); numRestarts != 0 {
			w.Errorf("the reader has got everything again %d times", numRestarts)
		}
	})
}

func TestAReaderLosesTheOutputOfFailedTries(t *testing.T) {
	inBothWorlds(t, func(w *world) {
		job := w.start(func(ctx context.Context) (string, error) {
			if err := say(ctx, "greet", "Well. "); err != nil {
				return "", err
			}
			err := step.Do(ctx, "model", func(ctx context.Context) error {
				return errors.Join(emit(ctx, "The capital of"), errors.New("the stream broke"))
			})
			if failure(err) == nil {
				return "", err
			}
			return "", say(ctx, "fallback", "Paris.")
		})
		r := w.follow(job)
		w.wantResult(job, "")
		r.endsWith("Well. Paris.")
	})
}

func TestTheOutputOfEachBranchBelongsToItsOwnStep(t *testing.T) {
	inBothWorlds(t, func(w *world) {
		job := w.start(func(jobCtx context.Context) (string, error) {
			all := branches{"outside": func(ctx context.Context) (string, error) { return "", emit(ctx, "x x x ") }}
			for i := range 6 {
				name, function := fmt.Sprint(i), []func(context.Context, string, string) error{say, sayAndReject}[i%2]
				all[name] = func(ctx context.Context) (string, error) {
					return "", function(ctx, name, strings.Repeat(name+" ", 2+i))
				}
			}
			if _, err := parallel(jobCtx, all); failure(err) == nil {
				return "", err
			}
			return "", step.Sleep(jobCtx, "replay", nap)
		})
		r := w.follow(job)
		check := func() {
			w.Helper()
			text, _ := r.shown()
			for word, want := range map[string]int{"x": 3, "0": 2, "1": 0, "2": 4, "3": 0, "4": 6, "5": 0} {
				if strings.Count(text, word) != want {
					w.Errorf("the reader shows %q, want %s %d times", text, word, want)
				}
			}
		}
		w.settle()
		check()
		w.wantResult(job, "")
		<-r.done
		if check(); r.isIncomplete {
			w.Error("the output is reported as incomplete")
		}
	})
}

func TestOutputOfAnotherGoroutineBelongsToTheOnlyFunction(t *testing.T) {
	for numBranches := 1; numBranches <= 2; numBranches++ {
		onBroker(t, func(w *world) {
			job := w.start(func(ctx context.Context) (string, error) {
				all := branches{}
				for i := range numBranches {
					all[fmt.Sprint(i)] = func(ctx context.Context) (string, error) {
						return "", step.Do(ctx, fmt.Sprint(i), func(ctx context.Context) error {
							time.Sleep(time.Millisecond) // all functions have begun
							done := make(chan error)
							go func() { done <- emit(ctx, "text") }()
							return <-done
						})
					}
				}
				_, err := parallel(ctx, all)
				return "", errors.Join(err, step.Sleep(ctx, "replay", nap))
			})
			r := w.follow(job)
			if <-r.done; numBranches == 1 {
				r.endsWith("text")
			} else if !r.isIncomplete {
				w.Error("the reader is not told that output of unknown steps is missing")
			}
		})
	}
}

func TestADeadJobEndsWithTheOutputOfStepsThatItsLastAttemptHasNotReached(t *testing.T) {
	inBothWorlds(t, func(w *world) {
		job := w.start(func(ctx context.Context) (string, error) {
			if w.count("attempt") > 1 {
				return "", client.ErrReject("no database")
			}
			return "", errors.Join(say(ctx, "look", "Let me look."), step.Sleep(ctx, "think", nap))
		})
		r := w.follow(job)
		w.wantDead(job, "no database")
		r.endsWith("Let me look.")
	})
}

func TestOutputBeyondItsQuotaFailsNoStep(t *testing.T) {
	half := strings.Repeat("x", client.MaxOutputBytes/2)
	onBroker(t, func(w *world) {
		job := w.start(func(ctx context.Context) (string, error) {
			return "done", errors.Join(
				say(ctx, "a", half), step.Sleep(ctx, "replay", nap), say(ctx, "b", half), say(ctx, "c", "excess"),
			)
		})
		r := w.follow(job)
		w.wantResult(job, "done")
		<-r.done
		if r.shows(half + half); !r.isIncomplete {
			w.Error("the reader is not told that output is missing")
		}
	})
	onBroker(t, func(w *world) { // a failed try gives its share back
		job := w.start(func(ctx context.Context) (string, error) {
			_ = sayAndReject(ctx, "runaway", half+" "+half)
			return "", say(ctx, "fallback", "Paris.")
		})
		w.follow(job).endsWith("Paris.")
	})
}

func TestAJobThatHasExceededItsQuotaStillStreamsNewOutput(t *testing.T) {
	half := strings.Repeat("x", client.MaxOutputBytes/2)
	onBroker(t, func(w *world) {
		job := w.start(func(ctx context.Context) (string, error) {
			return "done", errors.Join(
				say(ctx, "a", half), say(ctx, "b", half), say(ctx, "c", "excess"), step.Sleep(ctx, "first", nap),
				say(ctx, "d", "One answer."), step.Sleep(ctx, "second", nap), say(ctx, "e", "The next answer."),
			)
		})
		r := w.follow(job)
		w.wantResult(job, "done")
		<-r.done
		if r.shows("The next answer."); !r.isIncomplete {
			w.Error("the reader is not told that output is missing")
		}
	})
}

// emit emits a token that names the step, or the place outside steps, to which it belongs.
func (t *trial) emit(owner, token string) {
	if err := t.delivery.Emit(fmt.Appendf(nil, "%s=%s;", owner, token)); err != nil {
		t.Error(err)
	}
}

// addOutput adds the text of each owner to the state of a job that has ended. Only a saved function has text.
func (t *trial) addOutput(state map[string]string, output []byte) {
	texts := map[string]string{}
	for entry := range strings.FieldsFuncSeq(string(output), func(r rune) bool { return r == ';' }) {
		owner, token, _ := strings.Cut(entry, "=")
		texts[owner] += token
	}
	for owner, text := range texts {
		isSaved := strings.HasPrefix(state[owner], "run done")
		if state["output of "+owner] = text; text != "c" && (text != "ab" || !isSaved) {
			t.Errorf("%s is %q, and has the output %q", owner, state[owner], text)
		}
	}
	for name, s := range state {
		if s == fmt.Sprintf("run done %q", name) && texts[name] == "" {
			t.Errorf("%s has lost its output", name)
		}
	}
}
