package waits

import (
	"slices"
	"sort"

	"github.com/leasemq/leasemq/lease"
)

// maxSpans limits the spans of one spans value, each of which takes 16 bytes.
const maxSpans = 1 << 18

// spans is a set of jobs, which it holds as ranges of offsets. It remembers facts that the log does not record, so it
// lasts only while the node leads. When it is full, a queue that needs a new span forgets its lowest one.
type spans struct {
	byQueue map[queueKey]*queueSpans
	count   int
}

type queueKey struct {
	sub   uint32 // id
	queue uint16
}

type queueSpans struct {
	resetToken uint64 // lease.Table.ResetToken when the spans were added; a reset makes them invalid
	list       []span // sorted, and not adjacent
}

// span is the range of offsets [from, end).
type span struct{ from, end uint64 }

// add adds offsets of a queue of the subscription at slot.
func (s *spans) add(leases *lease.Table, slot uint32, queue uint16, x span) {
	key, resetToken := queueKey{leases.At(slot).ID, queue}, leases.ResetToken(slot, queue)
	q := s.byQueue[key]
	if q == nil {
		if s.byQueue == nil {
			s.byQueue = map[queueKey]*queueSpans{}
		}
		q = new(queueSpans)
		s.byQueue[key] = q
	}
	s.count -= len(q.list)
	if q.resetToken != resetToken {
		*q = queueSpans{resetToken: resetToken}
	}
	first := sort.Search(len(q.list), func(i int) bool { return q.list[i].end >= x.from })
	last := first
	for ; last < len(q.list) && q.list[last].from <= x.end; last++ {
		x = span{min(x.from, q.list[last].from), max(x.end, q.list[last].end)}
	}
	if q.list = slices.Replace(q.list, first, last, x); s.count+len(q.list) > maxSpans {
		q.list = q.list[1:]
	}
	s.count += len(q.list)
}

// has reports whether the set contains a job of the subscription at slot.
func (s *spans) has(leases *lease.Table, slot uint32, queue uint16, offset uint64) bool {
	q := s.byQueue[queueKey{leases.At(slot).ID, queue}]
	if q == nil || q.resetToken != leases.ResetToken(slot, queue) {
		return false
	}
	i := sort.Search(len(q.list), func(i int) bool { return q.list[i].end > offset })
	return i < len(q.list) && q.list[i].from <= offset
}

// forgetDeleted removes the jobs of subscriptions that no longer exist.
func (s *spans) forgetDeleted(leases *lease.Table) {
	for key, q := range s.byQueue {
		if _, ok := leases.Subs.SlotOf(key.sub); !ok {
			s.count -= len(q.list)
			delete(s.byQueue, key)
		}
	}
}
