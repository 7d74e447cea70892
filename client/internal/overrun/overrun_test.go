package overrun

import (
	"log/slog"
	"math"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

func sleepPastTimeout()   { time.Sleep(time.Minute) }
func sleepWithinTimeout() { time.Sleep(time.Minute) }

func TestOnlyTheStackOfTheOverdueCallIsLogged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		warn := func(attrs ...any) { slog.New(slog.NewTextHandler(&log, nil)).Warn("overdue", attrs...) }
		var calls sync.WaitGroup
		for range 1000 { // their stacks exceed minStacksBytes
			calls.Go(func() { Watch(t.Context(), math.MaxInt64, sleepWithinTimeout, warn) })
		}
		calls.Go(func() { Watch(t.Context(), time.Second, sleepPastTimeout, warn) })
		calls.Wait()
		synctest.Wait()
		if got := log.String(); !strings.Contains(got, "sleepPastTimeout") || strings.Contains(got, "sleepWithinTimeout") {
			t.Errorf("the log is %s", got)
		}
	})
}
