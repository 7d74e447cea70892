package client

import (
	"fmt"
	"log/slog"
	"slices"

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
		go run.noteWait(m)
	}
}

// noteWait logs why a job has waited. If the run has no such job yet, it remembers the push for reportEarlyWaits.
func (r *consumerRun) noteWait(m protocol.JobWaited) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.reportWait(m) {
		r.earlyWaits = append(r.earlyWaits, m)
		r.earlyWaits = r.earlyWaits[max(len(r.earlyWaits)-maxEarly, 0):]
	}
}

// reportEarlyWaits follows the pop that has delivered popped, before a worker can finish those jobs. It forgets the pushes
// about older leases, whose jobs were finished before the push arrived. The caller holds r.mu.
func (r *consumerRun) reportEarlyWaits(popped []*Delivery) {
	r.earlyWaits = slices.DeleteFunc(r.earlyWaits, func(m protocol.JobWaited) bool {
		return r.reportWait(m) || len(popped) > 0 && m.Token < popped[0].Token
	})
}

// reportWait logs m, and returns false if the run does not have its job. The caller holds r.mu.
func (r *consumerRun) reportWait(m protocol.JobWaited) bool {
	for j := range r.jobs.all {
		if d := j.lease; d.Token == m.Token && d.Offset == m.Offset && d.Queue == int(m.Queue) {
			r.reports.add(slog.LevelWarn, "a job has waited before this attempt", j.d,
				fmt.Sprintf("its workers have stopped %d times in a row while they ran it", m.Interruptions), "")
			return true
		}
	}
	return false
}
