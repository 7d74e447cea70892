package retention

import (
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/retention/plan"
)

// deletion carries out a plan for the oldest segment. It decides nothing, but it checks that the state has not changed
// in a way that the plan did not foresee.
type deletion struct {
	copier
	segment
	cut
	plan       plan.Plan
	conditions *plan.Conditions

	outcomesBefore queueEnds                  // the messages whose past histories a compaction keeps
	inPlaceFrom    map[state.QueueName]uint64 // the new begins of the queues whose unread messages are copied in place
	checkedSubs    map[uint32]bool            // the subscriptions whose needs in the late ranges were checked
	dropped        uint64                     // how many unfinished messages groups have lost
}

func newDeletion(s *survey, p plan.Plan) (*deletion, error) {
	findCut := s.deletionCut
	if p.Keeps.Has(plan.Visible) {
		findCut = s.compactionCut
	}
	c, err := findCut()
	if err != nil {
		return nil, err
	}
	begins, err := s.begins()
	d := &deletion{
		copier: newCopier(s.pass, &s.conditions.Terms.Floor), segment: s.segment, cut: *c, plan: p, conditions: &s.conditions,
		outcomesBefore: endsOf(begins), inPlaceFrom: map[state.QueueName]uint64{}, checkedSubs: map[uint32]bool{},
	}
	if p.Keeps.Has(plan.Visible) { // it keeps the late messages whoever needs them
		for _, late := range d.late {
			d.inPlace = append(d.inPlace, late.queueRange)
		}
		d.late = nil
	}
	return d, err
}

// carryOut copies all that the plan keeps, and deletes the segment. Each step can be repeated by a later pass.
func (d *deletion) carryOut() error {
	r := d.r
	queues := len(d.begins)
	steps := [...]func() error{
		d.keepUnread, d.copyMessages, d.movePending, d.moveHistories, d.moveSteps, d.moveResults,
		d.movePastHistories, // after moveHistories, so that it finds the jobs that have finished meanwhile
	}
	for _, step := range steps {
		if err := step(); err != nil {
			return err
		}
	}
	if r.BeforeRemove != nil {
		r.BeforeRemove()
	}
	if err := r.verifySnapshots(d.end); err != nil {
		return err
	}
	if err := d.removeUpTo(d.begins, d.end); err != nil {
		return err
	}
	r.retainEnd = r.log.Appended()
	r.Logger.Info("old log removed", "from", d.first, "to", d.end, "why", d.plan.Reason.String(), "queues", queues,
		"copied", d.copied, "dropped", d.dropped)
	return r.removeFile(d.end)
}

// verifySnapshots checks that two valid snapshots cover the log up to end. If not, it asks for a new one, because no
// regular snapshot becomes due while a full disk keeps the log from growing.
func (r *Retention) verifySnapshots(end uint64) error {
	if !r.Journal.Covered(end) {
		return errUncovered
	}
	if position, ok := r.Journal.Pinned(); !ok || position < end {
		return errUncovered
	}
	return nil
}

// removeFile deletes the segment that ends at end, once its RETAIN records are durable.
func (r *Retention) removeFile(end uint64) error {
	if err := r.Journal.Await(r.Context, r.retainEnd); err != nil {
		return err
	}
	n, _, err := r.log.RemoveBefore(end)
	r.removed.Add(uint64(n))
	if err == nil && n == 0 {
		return errInterrupted
	}
	return err
}
