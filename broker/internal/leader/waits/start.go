package waits

import (
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state"
)

// EndIfLateFunc reports whether an open job of a subscription has missed its start deadline, and ends the job if so. It
// is called without the journal lock.
type EndIfLateFunc func(sub uint32, m state.MessageName, deadline codec.StartDeadline) bool

// startCheck is what a wait knows about the start deadline of its job. Without a wait, only a pop checks that deadline,
// and no pop may come.
type startCheck struct {
	deadline codec.StartDeadline
	read     bool // deadline was read from the log
	checked  bool // missed is valid; waking the wait clears it
	missed   bool // the job will never start, although it may not be a dead letter yet
}

// leftMs returns the time until the deadline is missed. limited is false if the job has none.
func (s *startCheck) leftMs(now state.Now) (ms int64, limited bool) {
	if ms = s.deadline.FromMs + s.deadline.WithinMs + 1 - now.DelayMs; s.deadline.Calendar {
		ms -= now.AheadMs
	}
	return ms, s.deadline.WithinMs != 0
}

// checkStart reads the start deadline of the job of w, and ends the job if it is too late. It runs without the lock.
func (ws *Waits) checkStart(w *wait) {
	s := &w.start
	if !s.read {
		job, _ := ws.ReadJob(w.found.MessageName) // a pop deals with an unreadable message
		s.deadline, s.read = job.Deadline, true
	}
	if s.checked = ws.Now().Misses(s.deadline, 0); s.checked {
		s.missed = w.sub == 0 || ws.endIfLate(w.sub, w.found.MessageName, s.deadline)
	}
}
