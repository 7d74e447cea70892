package scheduler

import (
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/internal/storage/journal"
)

// A list reads the index without the journal lock. Meanwhile retention, a RESCHEDULE or a replacing send can end a
// record and continue its job in a new one, which that read does not see. Each list therefore collects such moves.

// moves holds the newest records of the jobs of a topic that have moved since a list began. The journal lock guards it.
type moves struct {
	topic    uint32
	firstNew uint64              // the lowest number that was assigned after the list began
	newest   map[uint64]movedJob // by the number of the newest record
}

type movedJob struct {
	entry  delay.Entry
	kind   delay.Kind
	origin uint64 // the job's number when the list began
}

// watchMoves begins to collect the moves of a topic's jobs, until unwatchMoves. pending is the number of those jobs.
func (s *Scheduler) watchMoves(topic uint32) (m *moves, pending uint64) {
	m = &moves{topic: topic, newest: map[uint64]movedJob{}}
	s.o.Hold(func(tx *journal.Tx) {
		m.firstNew, pending = tx.State.Delayed.Next(), tx.State.Delayed.OfTopic(topic)
		s.watchers = append(s.watchers, m)
	})
	return m, pending
}

func (s *Scheduler) unwatchMoves(m *moves) {
	s.o.Hold(func(*journal.Tx) {
		s.watchers = slices.DeleteFunc(s.watchers, func(other *moves) bool { return other == m })
	})
}

// reportMove tells the running lists about the record p, whose index entry is x. The caller must hold the journal lock.
func (s *Scheduler) reportMove(p *codec.DelayedPlace, x *delay.Entry) {
	for _, m := range s.watchers {
		if m.topic != p.Topic || p.Replaces == 0 || p.Number < m.firstNew { // a repair of the index adds old records again
			continue
		}
		origin := p.Replaces
		if earlier, ok := m.newest[origin]; ok {
			delete(m.newest, origin)
			origin = earlier.origin
		}
		if origin < m.firstNew {
			m.newest[p.Number] = movedJob{*x, delay.Kind(p.Kind), origin}
		}
	}
}

// pendingMoves returns the moved jobs that are still to be delivered.
func (s *Scheduler) pendingMoves(m *moves) (jobs []movedJob) {
	s.o.Hold(func(tx *journal.Tx) {
		for _, job := range m.newest {
			if isDeliverable(tx, &job.entry) {
				jobs = append(jobs, job)
			}
		}
	})
	return jobs
}
