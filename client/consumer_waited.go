package client

import (
	"fmt"
	"log/slog"
	"slices"

	"github.com/leasemq/leasemq/protocol"
)

// maxEarly is how many pushes a run remembers for messages whose pop answer it has not processed yet.
const maxEarly = 64

// jobWaited handles the push JOB_WAITED: a session gets a job that has waited because its workers kept stopping.
func (c *Client) jobWaited(m protocol.JobWaited) {
	c.mu.Lock()
	s := c.sessions[m.Session]
	c.mu.Unlock()
	if s == nil {
		return
	}
	if run := s.run.Load(); run != nil {
		go run.noteWait(m)
	}
}

func (r *consumerRun) noteWait(m protocol.JobWaited) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.waits.pushed(m)
}

// waitReports logs why jobs have waited. The push can be processed before the pop that has its job. The lock of jobs
// guards it.
type waitReports struct {
	jobs    *jobList
	reports *reporter
	early   []protocol.JobWaited // the pushes whose jobs have not arrived; at most maxEarly
}

// pushed logs m, or remembers it if its job has not arrived.
func (w *waitReports) pushed(m protocol.JobWaited) {
	if !w.report(m) {
		w.early = append(w.early, m)
		w.early = w.early[max(len(w.early)-maxEarly, 0):]
	}
}

// popped is called when deliveries have become jobs, before a worker can finish them. It forgets the pushes about older
// leases, whose jobs were finished before the push arrived.
func (w *waitReports) popped(deliveries []*Delivery) {
	w.early = slices.DeleteFunc(w.early, func(m protocol.JobWaited) bool {
		return w.report(m) || len(deliveries) > 0 && m.Token < deliveries[0].Token
	})
}

// report logs m, and returns false if there is no such job.
func (w *waitReports) report(m protocol.JobWaited) bool {
	for j := range w.jobs.all {
		if d := j.lease; d.Token == m.Token && d.Offset == m.Offset && d.Queue == int(m.Queue) {
			w.reports.add(slog.LevelWarn, "a job has waited before this attempt", j.d,
				fmt.Sprintf("its workers have stopped %d times in a row while they ran it", m.Interruptions), "")
			return true
		}
	}
	return false
}
