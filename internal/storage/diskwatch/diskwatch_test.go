package diskwatch

import (
	"io"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

func TestDiskFailsUntilTheFailedReadWorks(t *testing.T) {
	place := InLog(4096, 100)
	retry := func(result error) func(*Watch) {
		return func(w *Watch) {
			w.Retry(func(at Place) error {
				if at != place {
					t.Errorf("the retry reads %v", at)
				}
				return result
			})
		}
	}
	for name, c := range map[string]struct {
		eachSecond func(*Watch)
		seconds    int
		want       time.Duration
	}{
		"other reads succeed":     {func(w *Watch) { w.BeginAt(InLog(0, 1))(nil) }, 5, 5 * time.Second},
		"the retry succeeds":      {retry(nil), 1, 0},
		"the retry fails":         {retry(syscall.EIO), 5, 5 * time.Second},
		"only the retries fail":   {retry(syscall.EIO), 11, 0},
		"the failures continue":   {func(w *Watch) { w.BeginAt(place)(syscall.EIO) }, 20, 20 * time.Second},
		"the files are too short": {func(w *Watch) { w.BeginAt(place)(io.EOF) }, 20, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			var w Watch
			w.BeginAt(place)(syscall.EIO)
			for range c.seconds {
				time.Sleep(time.Second)
				c.eachSecond(&w)
			}
			if _, failing := w.Look(); failing.For != c.want {
				t.Errorf("%s: the disk has been failing for %v, want %v", name, failing.For, c.want)
			}
		})
	}
}

func TestOverlappingOperationsAreTimedSingly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var w Watch
		end := w.BeginAt(InLog(0, 1))
		for position := range uint64(10) {
			time.Sleep(time.Second)
			next := w.BeginAt(InLog(position+1, 1))
			if pending, _ := w.Look(); pending != (Finding{InLog(position, 1), time.Second}) {
				t.Errorf("the oldest operation is %v", pending)
			}
			end(nil)
			end = next
		}
	})
}
