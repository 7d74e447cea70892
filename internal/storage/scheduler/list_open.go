package scheduler

import (
	"maps"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/delay"
)

// A job that moves between two pages of a list gets a new number and a new place, so a position alone would repeat it,
// miss it, or never reach the end. The scheduler therefore remembers, for each list that has an id, which jobs it has
// returned. All of this state is in memory, and the journal lock guards it. A list whose state is gone continues at its
// position as a new list.

const (
	// maxOpenLists limits the lists of all topics. The least recently used one makes room.
	maxOpenLists = 64
	// listIdleLimit is how long a list waits for its next page.
	listIdleLimit = 5 * time.Minute
	// maxOrigins limits the moved jobs that the lists of a topic follow, to about 40 MB.
	maxOrigins = 1 << 20
	// minPrunedOrigins is the size below which removing the origins of ended jobs is not worth a pass.
	minPrunedOrigins = 1 << 10
)

// origins gives each job of a topic an identity that survives its moves: the number that the job had when it was first
// seen. The topic's open lists share it, so the cost of a move does not depend on their number.
type origins struct {
	byNumber map[uint64]uint64 // for each job that has moved, by its current number
	next     uint64            // is above the number of every move so far
	pruneAt  int
	usedAt   time.Duration
}

func (o *origins) of(number uint64) uint64 {
	if origin, moved := o.byNumber[number]; moved {
		return origin
	}
	return number
}

type listKey struct {
	id    uint64
	topic uint32
	match Match
}

// openList is the state of a list between its pages.
type openList struct {
	origins  *origins
	firstNew uint64    // the lowest number that was assigned after the list began
	first    ListPlace // where the list began
	listed   numberSet // the origins of the jobs that it has returned
	usedAt   time.Duration

	// A client that has lost an answer asks for the same page again.
	latest     ListPlace // where the latest page began
	latestJobs []uint64  // the origins of its jobs
	turn       uint64    // changes when a page begins or the list is closed; only a page of this turn may use the list
}

// beginPage returns the list that a page belongs to, and opens it if necessary.
func (s *Scheduler) beginPage(table *delay.Table, key listKey, from ListPlace) *openList {
	now := s.o.Clock.Mono()
	s.closeLists(func(_ listKey, l *openList) bool { return now-l.usedAt > listIdleLimit })
	l := s.lists[key]
	if l == nil {
		if len(s.lists) >= maxOpenLists {
			s.closeOldestList()
		}
		if s.origins[key.topic] == nil {
			s.origins[key.topic] = &origins{byNumber: map[uint64]uint64{}, next: table.Next(), pruneAt: minPrunedOrigins}
		}
		l = &openList{origins: s.origins[key.topic], firstNew: table.Next(), first: from, listed: numberSet{}}
		s.lists[key] = l
	}
	if from == l.latest {
		for _, origin := range l.latestJobs {
			l.listed.remove(origin)
		}
	}
	l.latest, l.latestJobs, l.turn = from, l.latestJobs[:0], l.turn+1
	l.usedAt, l.origins.usedAt = now, now
	return l
}

// owes reports whether a pending job was in the topic when the list began, and has not been returned yet.
func (l *openList) owes(origin uint64) bool { return origin < l.firstNew && !l.listed.has(origin) }

func (l *openList) noteListed(origin uint64) {
	l.listed.add(origin)
	l.latestJobs = append(l.latestJobs, origin)
}

func (s *Scheduler) closeOldestList() {
	var oldest *openList
	for _, l := range s.lists {
		if oldest == nil || l.usedAt < oldest.usedAt {
			oldest = l
		}
	}
	s.closeLists(func(_ listKey, l *openList) bool { return l == oldest })
}

// closeLists forgets the lists that selects returns true for, and the origins that no other list needs.
func (s *Scheduler) closeLists(selects func(listKey, *openList) bool) {
	needed := map[uint32]bool{}
	for key, l := range s.lists {
		if selects(key, l) {
			l.turn++
			delete(s.lists, key)
		} else {
			needed[key.topic] = true
		}
	}
	maps.DeleteFunc(s.origins, func(topic uint32, _ *origins) bool { return !needed[topic] })
}

// followMove passes the origin of a job on to its new record p, if its topic has open lists.
func (s *Scheduler) followMove(table *delay.Table, p *codec.DelayedPlace) {
	o := s.origins[p.Topic]
	if o == nil || p.Number < o.next { // a repair of the index adds old records again
		return
	}
	o.byNumber[p.Number], o.next = o.of(p.Replaces), p.Number+1
	delete(o.byNumber, p.Replaces)
	if len(o.byNumber) >= o.pruneAt {
		maps.DeleteFunc(o.byNumber, func(number, _ uint64) bool { return !table.Pending(number) })
		o.pruneAt = max(2*len(o.byNumber), minPrunedOrigins)
	}
	if len(o.byNumber) > maxOrigins || s.o.Clock.Mono()-o.usedAt > listIdleLimit {
		s.closeLists(func(key listKey, _ *openList) bool { return key.topic == p.Topic })
	}
}

// numberSet is a sparse bitmap. The jobs of a topic often have consecutive numbers.
type numberSet map[uint64]uint64

func (s numberSet) has(n uint64) bool { return s[n/64]&(1<<(n%64)) != 0 }
func (s numberSet) add(n uint64)      { s[n/64] |= 1 << (n % 64) }
func (s numberSet) remove(n uint64)   { s[n/64] &^= 1 << (n % 64) }
