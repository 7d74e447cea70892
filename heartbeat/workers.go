package heartbeat

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/leasemq/leasemq/codec"
)

// SetWorker applies a WORKER record, or loads its row. It returns an error if the session is not live.
func (r *Registry) SetWorker(rec *codec.Worker) error {
	live := r.live.find(rec.Session)
	if live == nil {
		return fmt.Errorf("session %d is a worker, but is not live", rec.Session)
	}
	s := r.sessions.Mut(live.Slot)
	s.isWorker, s.maxFailures = true, rec.MaxFailures
	return nil
}

// Worker returns the WORKER record of the live session in a slot, and whether it has one.
func (r *Registry) Worker(slot uint32) (codec.Worker, bool) { return r.sessions.At(slot).worker() }

func (s *session) worker() (codec.Worker, bool) {
	return codec.Worker{Session: s.id, MaxFailures: s.maxFailures}, s.isWorker && !s.ended
}

// workerRows emits a row for each live session that is a worker, in order of session id.
func (v *View) workerRows(emit func(kind codec.RowKind, row []byte) error) error {
	var workers []codec.Worker
	for i := uint32(1); i < v.sessions.End(); i++ {
		if w, ok := v.sessions.At(i).worker(); ok && v.sessions.Used(i) {
			workers = append(workers, w)
		}
	}
	slices.SortFunc(workers, func(a, b codec.Worker) int { return cmp.Compare(a.Session, b.Session) })
	var b []byte
	for i := range workers {
		b = workers[i].Append(b[:0])
		if err := emit(codec.RowWorker, b); err != nil {
			return err
		}
	}
	return nil
}
