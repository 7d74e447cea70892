package client

import (
	"fmt"
	"log/slog"

	"github.com/leasemq/leasemq/protocol"
)

// jobWaited handles the push JOB_WAITED: a session gets a job that has waited because its workers kept stopping.
func (c *Client) jobWaited(m protocol.JobWaited) {
	c.mu.Lock()
	s := c.sessions[m.Session]
	c.mu.Unlock()
	if s == nil {
		return
	}
	if run := s.run.Load(); run != nil {
		go run.reportWait(m)
	}
}

// reportWait logs why a job has waited. If the run has no such job yet, it remembers the push for addJobs.
func (r *consumerRun) reportWait(m protocol.JobWaited) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for j := range r.jobs.all {
		if d := j.lease; d.Token == m.Token && d.Offset == m.Offset && d.Queue == int(m.Queue) {
			r.reports.add(slog.LevelWarn, "a job has waited before this attempt", j.d,
				fmt.Sprintf("its workers have stopped %d times in a row while they ran it", m.Interruptions), "")
			return
		}
	}
	r.earlyWaits = append(r.earlyWaits, m)
	r.earlyWaits = r.earlyWaits[max(len(r.earlyWaits)-maxEarly, 0):]
}
