package work

import (
	"context"
	"sync"

	"github.com/leasemq/leasemq/client"
)

// runningJobs keeps a job from running in two processes at once. Each persistent process has a consumer of its own, so
// a job whose lease was released can reach another process while the first one is still being stopped.
type runningJobs struct {
	ended sync.Map // from jobName to a channel that is closed when the job's handler has returned
}

type jobName struct {
	group string
	id    client.MessageID
}

func (s *runningJobs) count() (n int) {
	for range s.ended.Range {
		n++
	}
	return n
}

// exclusively calls h when no other handler has the job of l. The wait is bounded, because that handler was cancelled
// and its process will be killed.
func (s *runningJobs) exclusively(ctx context.Context, l *lease, h handler) error {
	name, ended := jobName{l.Group(), l.ID}, make(chan struct{})
	for {
		earlier, runs := s.ended.LoadOrStore(name, ended)
		if !runs {
			break
		}
		l.Progress("waiting for the process of an earlier attempt to stop")
		select {
		case <-earlier.(chan struct{}):
			l.Progress("")
		case <-ctx.Done():
			return errRelease
		}
	}
	defer close(ended)
	defer s.ended.Delete(name)
	return h(ctx, l)
}
