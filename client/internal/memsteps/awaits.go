package memsteps

import (
	"cmp"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

// retries counts the failed tries of a job's steps. A retry is due at once, because back-offs take no time in a test.
type retries struct {
	failures    map[string]int
	isScheduled bool // in the latest attempt
	excused     int  // as in clienthook.StepTries
}

func (r *retries) schedule(name string, failures int) {
	if r.failures == nil {
		r.failures = map[string]int{}
	}
	if r.failures[name] = failures; !r.isScheduled {
		r.isScheduled = true
		r.excused++
	}
}

func (r *retries) noteNewStep(name string) {
	delete(r.failures, name)
	if r.excused = 0; r.isScheduled {
		r.excused = 1
	}
}

// ListForHolder returns the steps as the broker lists them for the holder of a job.
func (s *Store) ListForHolder(name string) (client.JobSteps, clienthook.StepTries) {
	list := s.List(name)
	s.mu.Lock()
	defer s.mu.Unlock()
	for i, x := range list.Steps {
		// Without its time, a replay would take an overdue step for one that has no deadline.
		if r := s.byKey[rowKey{protocol.StepKind(x.Kind), x.Name, ""}]; r != nil && x.State == client.StepOpen && r.deadline != 0 {
			list.Steps[i].Left = max(r.deadline-s.Clock.time(), time.Millisecond)
		}
	}
	for step, failures := range s.retries.failures {
		if name == "" || step == name {
			list.Steps = append(list.Steps, client.Step{Kind: client.StepRun, State: client.StepFailed, Name: step, Failures: failures})
		}
	}
	return list, clienthook.StepTries{AreCounted: true, Excused: s.retries.excused}
}

// CountedFailures returns how many of the job's failures count for the limit of its group after a failed attempt.
func (s *Store) CountedFailures(all int) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.retries.isScheduled {
		return 0
	}
	return all - s.retries.excused
}

// await applies protocol.AwaitOnly or protocol.AwaitAlso.
func (s *Store) await(x plumbing.StepChange) protocol.StepResult {
	if x.Op == protocol.AwaitOnly {
		s.awaited = nil
	}
	r := cmp.Or(s.byKey[rowKey{protocol.StepSleep, x.Name, ""}], s.byKey[rowKey{protocol.StepWait, x.Name, ""}],
		s.byKey[rowKey{protocol.StepGather, x.Name, ""}], &row{Step: client.Step{Name: x.Name, State: client.StepFailed}})
	s.awaited = append(s.awaited, r)
	return protocol.StepResult{State: protocol.StepState(r.State)}
}

// Waiting describes the steps that have suspended a job.
type Waiting struct {
	Name   string // of one of them, or of its signal; empty if no step of the latest attempt has waited
	IsOver bool   // the job can resume
	// Deadline and LastDeadline are the earliest and the latest of their deadlines, or 0.
	Deadline, LastDeadline time.Duration
	Children               []client.MessageID // those that are open
}

// Waiting returns what the latest attempt waits for.
func (s *Store) Waiting() Waiting {
	s.mu.Lock()
	defer s.mu.Unlock()
	w := Waiting{IsOver: len(s.awaited) == 0}
	for _, r := range s.awaited {
		s.refresh(r)
		if w.Name == "" || r.Kind == client.StepWait && r.deadline == 0 { // only a signal ends that wait
			w.Name = r.SignalName()
		}
		w.IsOver = w.IsOver || r.State != client.StepOpen || s.isOverdue(r)
		if r.deadline != 0 {
			w.Deadline, w.LastDeadline = min(cmp.Or(w.Deadline, r.deadline), r.deadline), max(w.LastDeadline, r.deadline)
		}
	}
	for _, gather := range s.rows {
		for _, c := range s.openChildren(gather) {
			w.Children = append(w.Children, c.ID)
		}
	}
	return w
}
