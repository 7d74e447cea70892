package main

import (
	"strings"
	"testing"

	"github.com/leasemq/leasemq/client"
)

// The script ignores the cancel line and SIGTERM, as a hung Python thread does.
func TestWorkNeverStartsAJobThatItIsStillRunning(t *testing.T) {
	t.Parallel()
	const hang = `trap '' TERM; echo $$ >>starts; until [ -e free ]; do sleep 0.05; done;`
	for name, mode := range map[string]struct {
		script string
		flags  []string
	}{
		"one process per message": {hang, []string{"--workers=2"}},
		"two persistent processes": {
			"ready; while next; do case $line in *'\"type\":\"job\"'*) " + hang + " say done;; esac; done",
			[]string{"--workers=2", "--persistent"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newWorkTest(t)
			sent := w.sendText("x")
			p := w.start(mode.script, append(mode.flags, "--kill-after", "5m")...)
			w.awaitLines("starts", 1)
			at(t, w.broker, "", "lease", "release", "--group", "g", sent.ID.String())
			starts := func() int { return strings.Count(w.file("starts"), "\n") }
			w.await("the next delivery", func() bool {
				for l, err := range w.client.Leases(within(t), "g", client.LeaseQuery{}) {
					if err == nil && strings.Contains(l.Progress, "earlier attempt") {
						return true
					}
				}
				return starts() > 1 || strings.Contains(p.stderr(), "it is not started")
			})
			if n := starts(); n != 1 {
				t.Errorf("the job runs %d times at once", n)
			}
			w.writeFile("free", "", 0o600)
			w.await("the second attempt", func() bool { return w.backlog().Settled == 1 })
		})
	}
}
