package work

import (
	"context"
	"os/exec"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/internal/testing/testsize"
)

func TestChildThatDiesJustBeforeTheShutdownIsNotBlamed(t *testing.T) {
	testsize.NeedPrograms(t, "sh")
	for _, c := range []struct {
		script        string
		shutdownAfter time.Duration
		want          bool
	}{
		{"kill $$", shutdownSkew / 2, true},
		{"exit 143", shutdownSkew / 2, true},
		{"kill $$", 2 * shutdownSkew, false},
		{"kill -9 $$", 0, false},
		{"exit 1", 0, false},
	} {
		p := &process{cmd: exec.Command("sh", "-c", c.script)}
		p.cmd.Run()
		synctest.Test(t, func(t *testing.T) {
			stopping, cancel := context.WithTimeout(t.Context(), c.shutdownAfter)
			defer cancel()
			if got := (&runner{stopping: stopping}).endedByShutdown(p); got != c.want {
				t.Errorf("%+v: got %v", c, got)
			}
		})
	}
}
