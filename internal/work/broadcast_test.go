package work

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestBroadcastIsSeenInAnyOrderOfItsSignals(t *testing.T) {
	const never = time.Hour
	// The times count from the exit of a job's process.
	for name, c := range map[string]struct {
		guardSignalled, workerStops time.Duration
		want                        bool
	}{
		"the guard is signalled last":  {shutdownSkew / 2, 0, true},
		"the worker is slow to notice": {0, straySignalAfter / 2, true},
		"only the worker is signalled": {never, 0, false},
		"only the guard is signalled":  {0, never, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			questions, input := io.Pipe()
			output, answers := io.Pipe()
			go func() {
				defer answers.Close()
				for lines := bufio.NewScanner(questions); lines.Scan(); {
					fmt.Fprintln(answers, syncedLine)
				}
			}()
			stopping, stop := context.WithTimeout(t.Context(), c.workerStops)
			w := watchBroadcast(&guard{input: input, output: output}, stopping.Done())
			signal := time.AfterFunc(c.guardSignalled, func() { fmt.Fprintln(answers, signalledLine) })
			synctest.Wait()
			if got := w.hasHappened(); got != c.want {
				t.Errorf("%s: got %v", name, got)
			}
			signal.Stop()
			stop()
			input.Close()
			<-w.skewPassed
		})
	}
}

func TestJobsThatFailDuringASyncShareTheNextOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		questions, input := io.Pipe()
		output, answers := io.Pipe()
		var asked, finished atomic.Int32
		go func() {
			for lines := bufio.NewScanner(questions); lines.Scan(); {
				if asked.Add(1) == 1 { // the line of watchBroadcast
					fmt.Fprintln(answers, syncedLine)
				}
			}
		}()
		stopping := make(chan struct{})
		w := watchBroadcast(&guard{input: input, output: output}, stopping)
		const jobs = 8
		for range jobs {
			go func() {
				w.hasHappened()
				finished.Add(1)
			}()
			synctest.Wait()
		}

		for _, want := range []int32{1, jobs} {
			fmt.Fprintln(answers, syncedLine)
			synctest.Wait()
			if got := finished.Load(); got != want {
				t.Errorf("%d jobs have their answer, want %d", got, want)
			}
		}
		if got := asked.Load() - 1; got != 2 {
			t.Errorf("the jobs have caused %d sync lines, want 2", got)
		}
		close(stopping)
		input.Close()
		answers.Close()
		<-w.skewPassed
	})
}
