package retention

import (
	"cmp"
	"errors"
	"maps"
	"math"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/lease"
)

// This file estimates from samples whose messages the log must keep, and how many of them lie in its oldest part, which
// is called the front.

// backlogKind says which command drops a backlog.
type backlogKind uint8

const (
	openJobs backlogKind = iota
	deadLetters
	delayedMessages
)

// backlogName identifies a backlog by ids. group is 0 for delayed messages, and for a topic without a group.
type backlogName struct {
	kind         backlogKind
	group, topic uint32
}

// backlog is the needed messages of one kind that a group has in a topic.
type backlog struct {
	backlogName
	backlogSize
}

type backlogSize struct{ messages, bytes, frontBytes int64 }

// backlogSet adds up the parts of backlogs.
type backlogSet map[backlogName]backlogSize

// add adds messages that take bytes in total, of which inFront lie in the front.
func (set backlogSet) add(name backlogName, messages, inFront uint64, bytes int64) {
	if messages == 0 {
		return
	}
	x := set[name]
	x.messages, x.bytes = x.messages+int64(messages), x.bytes+bytes
	x.frontBytes += int64(float64(bytes) * float64(min(inFront, messages)) / float64(messages))
	set[name] = x
}

// sorted returns the backlogs, beginning with the one that has the most in the front.
func (set backlogSet) sorted() (list []backlog) {
	for name, size := range set {
		list = append(list, backlog{name, size})
	}
	slices.SortFunc(list, func(a, b backlog) int {
		return cmp.Or(cmp.Compare(b.frontBytes, a.frontBytes), cmp.Compare(b.bytes, a.bytes),
			cmp.Compare(a.kind, b.kind), cmp.Compare(a.group, b.group), cmp.Compare(a.topic, b.topic))
	})
	return list
}

// totalOf returns the size of all backlogs together. The groups of a topic mostly need the same messages, so only the
// largest of their backlogs counts.
func totalOf(list []backlog) (total backlogSize) {
	largest := backlogSet{}
	for _, b := range list {
		name := backlogName{kind: b.kind, topic: b.topic}
		x := largest[name]
		largest[name] = backlogSize{max(x.messages, b.messages), max(x.bytes, b.bytes), max(x.frontBytes, b.frontBytes)}
	}
	for x := range maps.Values(largest) {
		total = backlogSize{total.messages + x.messages, total.bytes + x.bytes, total.frontBytes + x.frontBytes}
	}
	return total
}

// backlogs returns all backlogs in the order of backlogSet.sorted. The front ends at the log position frontEnd.
func (s *segment) backlogs(frontEnd uint64) ([]backlog, error) {
	set := backlogSet{}
	if err := s.r.addUnread(set, s.allUnreadRuns(), frontEnd); err != nil {
		return nil, err
	}
	if err := s.r.addUnfinished(set, frontEnd); err != nil {
		return nil, err
	}
	s.r.addDelayed(set, frontEnd)
	s.r.eachCopyLeftBehind(func(topic uint32, position uint64, bytes int64) {
		var inFront uint64
		if position < frontEnd {
			inFront = 1
		}
		set.add(backlogName{kind: openJobs, topic: topic}, 1, inFront, bytes)
	})
	return set.sorted(), nil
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
		set.add(backlogName{openJobs, u.group, u.Topic}, u.end-u.from, end-min(end, u.from), bytes)
	}
	return nil
}

// backlogSamples is how many messages of a queue or topic give the average size of the others.
const backlogSamples = 64

// unfinishedSample describes the messages of a queue that a group has received and not finished.
type unfinishedSample struct {
	backlogName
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
			bytes, err := r.recordBytes(q, x.uncopied)
			if err != nil {
				return err
			}
			inFront := x.messages
			if n, _ := slices.BinarySearch(x.offsets, end); n < len(x.offsets) {
				inFront = uint64(n)
			}
			set.add(x.backlogName, x.messages, inFront, (bytes+x.copiedBytes)/int64(len(x.offsets))*int64(x.messages))
		}
	}
	return nil
}

// sampleUnfinished returns a sample of the open jobs and one of the dead letters for each group that has any in q.
func (r *Retention) sampleUnfinished(tx *journal.Tx, q state.QueueName) (samples []unfinishedSample) {
	table := tx.State.Leases
	for _, slot := range table.SubsOf(q.Topic) {
		at, group := table.Position(slot, q.Queue), table.At(slot).Group
		open := unfinishedSample{backlogName: backlogName{openJobs, group, q.Topic}}
		open.messages = uint64(at.Leased + at.Waiting + at.Parked + at.Suspended)
		dead := unfinishedSample{backlogName: backlogName{deadLetters, group, q.Topic}, messages: uint64(at.Dead)}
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
		set.add(backlogName{kind: delayedMessages, topic: topic}, n, inFront, bytes/max(sampled, 1)*int64(n))
	}
}
