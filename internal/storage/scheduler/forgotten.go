package scheduler

import (
	"math"
	"slices"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/system/background"
)

// When a topic is deleted or purged, its pending messages are "forgotten": they are no longer listed or delivered. They
// still count toward the limit on delayed messages and keep their log segments, so the files loop drops them soon
// instead of waiting until they are due.

// forgotten lists the topics whose forgotten messages have yet to be dropped. The journal lock guards it.
type forgotten struct {
	topics []uint32
	all    bool // check every topic, because the list is unknown after a restart or fail-over
}

// dropPause is the pause between two records that drop messages, which leaves the log to other writers.
const dropPause = time.Millisecond

// ForgetTopic schedules the dropping of a topic's pending messages. Call it before the topic is deleted or purged.
func (s *Scheduler) ForgetTopic(tx *journal.Tx, topic uint32) {
	if tx.State.Delayed.OfTopic(topic) > 0 {
		s.forgotten.topics = append(s.forgotten.topics, topic)
		s.wakeFiles.request(tx)
	}
}

// EndForgotten drops the pending messages of deleted and purged topics now, instead of in the files loop. It returns
// false if there was no room. It is for tests.
func (s *Scheduler) EndForgotten() (done bool) { return s.dropForgotten(background.ByHand()) }

// dropForgotten drops the pending messages of deleted and purged topics. It returns false if there was no room, and
// then leaves the work for the next call.
func (s *Scheduler) dropForgotten(run background.Run) (done bool) {
	var list forgotten
	s.o.Hold(func(*journal.Tx) { list, s.forgotten = s.forgotten, forgotten{} })
	if !list.all && len(list.topics) == 0 {
		return true
	}
	for kind := range delay.Kind(delay.Kinds) {
		if !s.dropForgottenOfKind(run, kind, &list) {
			s.o.Hold(func(*journal.Tx) {
				s.forgotten.topics = append(s.forgotten.topics, list.topics...)
				s.forgotten.all = s.forgotten.all || list.all
			})
			return false
		}
	}
	return true
}

// dropForgottenOfKind drops the forgotten messages of one kind, and returns false if there was no room. It misses those
// in a damaged part of the index, which are dropped when they are due, after the index was repaired.
func (s *Scheduler) dropForgottenOfKind(run background.Run, kind delay.Kind, list *forgotten) (ok bool) {
	batch := make([]delay.Entry, 0, maxFireEntries)
	ok = true
	collect := func(x delay.Entry) bool {
		if batch = append(batch, x); len(batch) == maxFireEntries {
			ok = s.dropBatch(run, kind, batch)
			batch = batch[:0]
		}
		return ok && run.Context().Err() == nil
	}
	if list.all {
		_ = s.Index.Each(kind, math.MinInt64, math.MaxInt64, collect)
	} else {
		for i := 0; i < len(list.topics) && ok; i++ {
			_ = s.Index.EachOfTopic(kind, list.topics[i], math.MinInt64, 0, collect)
		}
	}
	return ok && (len(batch) == 0 || s.dropBatch(run, kind, batch))
}

// dropBatch drops the forgotten messages in batch, and then pauses. It returns false if there was no room.
func (s *Scheduler) dropBatch(run background.Run, kind delay.Kind, batch []delay.Entry) (ok bool) {
	slices.SortFunc(batch, byQueue)
	result, _ := s.fire(run, codec.DelayKind(kind), batch, onlyForgotten)
	ok = result == fired
	if s.Index.WorkDue() { // do not starve the loop's other task, writing the index
		ok = ok && s.Index.MakeRoom(run.Context()) == nil // the next step retries and logs the error
	}
	select {
	case <-run.Context().Done():
	case <-time.After(dropPause):
	}
	return ok
}
