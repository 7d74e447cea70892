package inspect_test

import (
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/admin/inspect"
)

// TestDumpShowsWallTime checks that times and filters use the corrected wall clock, whether the correction is in a
// snapshot or in the log.
func TestDumpShowsWallTime(t *testing.T) {
	for _, how := range []string{"snapshot", "log"} {
		t.Run(how, func(t *testing.T) {
			r := newRig(t, nil)
			r.send("jobs", "a")
			_, err := r.c.Producer(client.ProducerOptions{}).Send(t.Context(), &client.Message{Topic: "jobs", Body: []byte("b"), Delay: time.Hour})
			if err != nil {
				t.Fatal(err)
			}
			r.clock.mu.Lock()
			r.clock.set = -2 * time.Hour
			r.clock.mu.Unlock()
			r.advance(time.Second)
			if how == "snapshot" {
				r.stop()
			} else {
				r.kill()
			}
			born := clockStart.Add(-2 * time.Hour)
			n := 0
			_, _, err = inspect.Dump(t.Context(), r.o.Dir, &inspect.Filter{Topic: "jobs", Since: born, Until: born.Add(500 * time.Millisecond)}, func(l *inspect.Line) error {
				if l.Born == nil {
					return nil
				}
				n++
				if !l.Born.Equal(born) || !l.Stored.Equal(born) {
					t.Errorf("%s: born %v, stored %v, want %v", l.Type, l.Born, l.Stored, born)
				}
				if due := born.Add(time.Hour).UTC().Format("15:04:05"); l.Type == "DELAYED" && !strings.Contains(l.Detail, due) {
					t.Errorf("%q, due at %s", l.Detail, due)
				}
				return nil
			})
			if err != nil || n != 2 {
				t.Errorf("%d messages, %v", n, err)
			}
		})
	}
}
