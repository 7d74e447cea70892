package retention

import (
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/journal"
)

// An assigned group has only an offset per queue, so KEEP records cannot set its unread messages aside (unread.go).
// Instead, the queue's begin stays at the group's offset, and all of the queue's messages in the segment from that
// offset on are copied forward. They stay in the queue, like the messages of a sparse segment (sparse.go). The messages
// of a topic that waits for its first group are kept in the same way, from the queue's begin on. So are those that
// a provisional group has not read, because a look with pop must not hide them from later groups.

// inPlace describes the messages of a segment that stay in their queues for assigned or future groups.
type inPlace struct {
	runs   []queueRange               // the offsets to copy
	from   map[state.QueueName]uint64 // the new begin of each of these queues
	begins []codec.QueueBegin         // the value of segment.begins if no message stayed
}

// keepInPlace limits the new begin of each queue in runs to the offset of its slowest group.
func (s *segment) keepInPlace(runs []unreadRun) {
	if len(runs) == 0 {
		return
	}
	p := inPlace{from: map[state.QueueName]uint64{}, begins: slices.Clone(s.begins)}
	for _, u := range runs {
		if from, ok := p.from[u.QueueName]; !ok || u.from < from {
			p.from[u.QueueName] = u.from
		}
	}
	for i := range s.begins {
		q := &s.begins[i]
		name := state.QueueName{Topic: q.Topic, Queue: q.Queue}
		if from, ok := p.from[name]; ok {
			p.runs = append(p.runs, queueRange{name, from, q.Begin, true})
			q.Begin = from
		}
	}
	s.inPlace = p
}

// giveUpInPlace undoes keepInPlace when the hard limit leaves no room for all copies. A queue must not have gaps, so
// these groups then lose their messages in the segment. It reports whether there was anything to undo.
func (s *segment) giveUpInPlace() bool {
	if len(s.inPlace.runs) == 0 {
		return false
	}
	s.begins, s.inPlace = s.inPlace.begins, inPlace{}
	return true
}

// staysInQueue reports whether a message must remain readable in its queue after the segment is deleted, whether or not
// a group needs it.
func (s *segment) staysInQueue(tx *journal.Tx, m state.MessageName) bool {
	from, ok := s.inPlace.from[state.QueueName{Topic: m.Topic, Queue: m.Queue}]
	return (s.sparse || ok && m.Offset >= from) && isVisible(tx, m)
}
