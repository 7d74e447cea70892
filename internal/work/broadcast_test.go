package work

import (
	"bufio"
	"context"
	"fmt"
	"io"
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
