package scheduler

import (
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/internal/storage/journal"
)

// A page reads the index without the journal lock. Meanwhile retention, a RESCHEDULE or a replacing send can end a
// record and continue its job in a new one, which that read does not see. Each page therefore collects such moves.

// moves holds the newest records of the jobs of a topic that have moved since a page began. The journal lock guards it.
type moves struct {
	topic    uint32
	firstNew uint64               // the lowest number that was assigned after the page began
	newest   map[uint64]candidate // by the number of the newest record
}

// candidate is a pending job that a page may list.
type candidate struct {
	entry      delay.Entry
	kind       delay.Kind
	origin     uint64 // the job's number when the page began
	listOrigin uint64 // its identity in the open list, if there is one; see origins
}

// reportMove tells the lists about the record p, whose index entry is x. The caller must hold the journal lock.
func (s *Scheduler) reportMove(tx *journal.Tx, p *codec.DelayedPlace, x *delay.Entry) {
	if p.Replaces == 0 {
		return
	}
	s.followMove(tx.State.Delayed, p)
	for _, m := range s.watchers {
		if m.topic != p.Topic || p.Number < m.firstNew { // a repair of the index adds old records again
			continue
		}
		origin := p.Replaces
		if earlier, ok := m.newest[origin]; ok {
			delete(m.newest, origin)
			origin = earlier.origin
		}
		if origin < m.firstNew {
			m.newest[p.Number] = candidate{entry: *x, kind: delay.Kind(p.Kind), origin: origin}
		}
	}
}
