package retention

import (
	"errors"
	"math"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/state/outcomes"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/retention/plan"
	"github.com/leasemq/leasemq/lease"
)

// This file estimates from samples whose messages and results the log must keep, and how many of them lie in its
// oldest part, which is called the front.

// backlogSet adds up the parts of backlogs.
type backlogSet map[plan.BacklogName]plan.BacklogSize

// add adds messages that take bytes in total, of which inFront lie in the front.
func (set backlogSet) add(name plan.BacklogName, messages, inFront uint64, bytes int64) {
	if messages == 0 {
		return
	}
	x := set[name]
	x.CopyBytes += bytes
	if name.Kind == plan.OpenJobs || name.Kind == plan.DeadLetters {
		x.Messages += int64(messages)
	}
	x.FrontBytes += int64(float64(bytes) * float64(min(inFront, messages)) / float64(messages))
	set[name] = x
}

// sorted returns the backlogs in the order of plan.SortByBlame.
func (set backlogSet) sorted(segmentBytes int64) (list []plan.Backlog) {
	for name, size := range set {
		list = append(list, plan.Backlog{BacklogName: name, BacklogSize: size})
	}
	plan.SortByBlame(list, segmentBytes)
	return list
}

// Backlogs implements plan.Survey.
func (s *survey) Backlogs(frontBytes int64) []plan.Backlog {
	if list, known := s.backlogs[frontBytes]; known {
		return list
	}
	r, set, frontEnd := s.r, backlogSet{}, s.first+uint64(frontBytes)
	// The messages of dead-letter topics are no backlog, because early deletion takes them if it has to.
	err := r.addUnread(set, r.allUnreadRuns(plan.AllUnread&^plan.DeadCopies), frontEnd)
	if err == nil {
		err = r.addUnfinished(set, frontEnd)
	}
	if s.noteError(err); err != nil {
		return nil
	}
	r.addDelayed(set, frontEnd)
	r.addResults(set, frontEnd)
	r.eachCopyLeftBehind(func(topic uint32, position uint64, bytes int64) {
		var inFront uint64
		if position < frontEnd {
			inFront = 1
		}
		set.add(plan.BacklogName{Kind: plan.OpenJobs, Topic: topic}, 1, inFront, bytes)
	})
	s.backlogs[frontBytes] = set.sorted(s.conditions.SegmentBytes)
	return s.backlogs[frontBytes]
}

// offsetAt returns the first offset of a queue that was stored at or after a log position. If the topic is gone or the
// index is being repaired, it returns the highest offset.
func (r *Retention) offsetAt(q state.QueueName, position uint64) (uint64, error) {
	offset, err := r.Index.Search(q.Topic, q.Queue, position)
	_, hole := errors.AsType[*consumequeue.HoleError](err)
	if _, gone := errors.AsType[*consumequeue.RemovedError](err); gone || hole {
		return math.MaxUint64, nil
	}
	return offset, err
}

func (r *Retention) addUnread(set backlogSet, runs []unreadRun, frontEnd uint64) error {
	for i, u := range runs {
		bytes, err := r.estimateRuns(runs[i : i+1])
		if err != nil {
			return err
		}
		if bytes == 0 { // the filter accepts nothing
			continue
		}
		end, err := r.offsetAt(u.QueueName, frontEnd)
		if err != nil {
			return err
		}
		set.add(plan.BacklogName{Kind: plan.OpenJobs, Group: u.group, Topic: u.Topic}, u.end-u.from, end-min(end, u.from), bytes)
	}
	return nil
}

// backlogSamples is how many messages of a queue or topic give the average size of the others.
const backlogSamples = 64

// unfinishedSample describes the messages of a queue that a group has received and not finished.
type unfinishedSample struct {
	name        plan.BacklogName
	messages    uint64
	offsets     []uint64 // the lowest ones
	copiedBytes int64    // the size of those among them that have a copy
	uncopied    []uint64 // the others
}

func (r *Retention) addUnfinished(set backlogSet, frontEnd uint64) error {
	for _, q := range r.unfinishedQueues() {
		var samples []unfinishedSample
		r.Hold(func(tx *journal.Tx) { samples = r.sampleUnfinished(tx, q) })
		end, err := r.offsetAt(q, frontEnd)
		if err != nil {
			return err
		}
		for _, x := range samples {
			bytes, err := r.copyBytesAt(q, x.uncopied)
			if err != nil {
				return err
			}
			inFront := x.messages
			if n, _ := slices.BinarySearch(x.offsets, end); n < len(x.offsets) {
				inFront = uint64(n)
			}
			set.add(x.name, x.messages, inFront, (bytes+x.copiedBytes)/int64(len(x.offsets))*int64(x.messages))
		}
	}
	return nil
}

// sampleUnfinished returns a sample of the open jobs and one of the dead letters for each group that has any in q.
func (r *Retention) sampleUnfinished(tx *journal.Tx, q state.QueueName) (samples []unfinishedSample) {
	table := tx.State.Leases
	for _, slot := range table.Subs.OfTopic(q.Topic) {
		at, group := table.Position(slot, q.Queue), table.At(slot).Group
		open := unfinishedSample{name: plan.BacklogName{Kind: plan.OpenJobs, Group: group, Topic: q.Topic}}
		open.messages = uint64(at.Leased + at.Waiting + at.Parked + at.Suspended)
		dead := unfinishedSample{name: plan.BacklogName{Kind: plan.DeadLetters, Group: group, Topic: q.Topic}}
		dead.messages = uint64(at.Dead)
		visited := 0
		r.eachKept(tx, slot, q.Queue, 0, math.MaxUint64, func(offset uint64) bool {
			if _, isDead := table.DeadAt(slot, q.Queue, offset); !isDead {
				open.offsets = append(open.offsets, offset)
			}
			visited++
			return len(open.offsets) < backlogSamples && visited < measureBatch
		})
		table.EachDead(slot, q.Queue, 0, func(d lease.DeadLetter) bool {
			dead.offsets = append(dead.offsets, d.Offset)
			return len(dead.offsets) < backlogSamples
		})
		for _, x := range [...]unfinishedSample{open, dead} {
			if len(x.offsets) > 0 {
				x.copiedBytes, x.uncopied = copiedBytes(tx, q, slices.Clone(x.offsets))
				samples = append(samples, x)
			}
		}
	}
	return samples
}

func (r *Retention) addDelayed(set backlogSet, frontEnd uint64) {
	pending := map[uint32]uint64{} // by topic
	var allBytes, frontBytes uint64
	r.eachQueue(func(tx *journal.Tx, q queueRange) {
		if n := tx.State.Delayed.OfTopic(q.Topic); n > 0 {
			pending[q.Topic] = n
		}
	})
	r.Hold(func(tx *journal.Tx) {
		allBytes = tx.State.Delayed.Bytes()
		for at := r.log.First(); allBytes > 0 && at < min(frontEnd, r.log.Appended()); at = r.log.SegmentEnd(at) {
			_, bytes := tx.State.Delayed.InSegment(at)
			frontBytes += bytes
		}
	})
	for topic, n := range pending {
		var sampled, bytes int64
		for kind := range delay.Kind(delay.Kinds) {
			_ = r.Delayed.Index.EachOfTopic(kind, topic, math.MinInt64, 0, func(x delay.Entry) bool { // a part is enough
				sampled, bytes = sampled+1, bytes+int64(codec.Padded(int(x.Size)))
				return sampled < backlogSamples
			})
		}
		inFront := uint64(float64(n) * float64(frontBytes) / float64(max(allBytes, 1)))
		set.add(plan.BacklogName{Kind: plan.DelayedMessages, Topic: topic}, n, inFront, bytes/max(sampled, 1)*int64(n))
	}
}

func (r *Retention) addResults(set backlogSet, frontEnd uint64) {
	type results struct {
		positions sample[uint64]
		inFront   uint64
	}
	all := map[plan.BacklogName]*results{}
	_ = r.eachResult(r.wholeLog(), func(x outcomes.PlacedResult) error {
		name := plan.BacklogName{Kind: plan.KeptResults, Group: x.Group, Topic: x.Topic}
		own := all[name]
		if own == nil {
			own = &results{positions: sample[uint64]{size: backlogSamples}}
			all[name] = own
		}
		own.positions.add(x.Position)
		if x.Position < frontEnd {
			own.inFront++
		}
		return nil
	})
	for name, own := range all {
		set.add(name, uint64(own.positions.count), own.inFront, own.positions.total(r.resultSize))
	}
}
