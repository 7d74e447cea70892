// Package heartbeat knows consumer groups and their sessions.
//
// A session is one generation of one consumer id in one group. Groups and sessions are a fold over the
// log: they change by GROUP, SESSION_START and SESSION_END records only (apply.go). The one thing that
// is not recorded is when a session last gave a sign of life, and with which connection it ends (Live): that is
// refreshed without a lock by every call that names the session, and judged by a timer that only proposes the end.
//
// Invariants:
//
//  1. A consumer id of a group has at most one live session, its newest.
//  2. Session ids grow; they are never reused. An id is epoch << 32 | counter.
//  3. A group's version grows with every session that comes or goes.
//  4. Live and not ended is the same set, except between Live.Expire and the SESSION_END record that the
//     same hold of the section appends.
//
// The registry belongs to the broker's sequencing section; its method Live is safe anywhere.
package heartbeat

import (
	"fmt"
	"sort"
	"sync"
	"sync/atomic"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/slab"
	"github.com/leasemq/leasemq/timingwheel"
)

// endedMemory is how many ended sessions are remembered, so that a caller that names one learns why it
// ended instead of that it is unknown.
const endedMemory = 16 << 10

// text is a short string inside a value without pointers.
type text struct {
	n uint8
	b [255]byte
}

func newText[T string | []byte](s T) (t text) {
	t.n = uint8(copy(t.b[:], s))
	return t
}

func (t *text) String() string { return string(t.b[:t.n]) }

type group struct {
	id      uint32
	live    uint32 // sessions
	rules   Rules
	version uint64
	idleMs  int64 // wall clock at which its last session ended, it was made, or dead letters were retried; means nothing while it has one
	// Its sessions, ended ones included. Derived.
	first, last uint32
	name        text
}

type session struct {
	id      uint64
	group   uint32 // slot
	ended   bool
	cause   codec.EndCause
	endedMs int64
	// Ended sessions, oldest first. previous is derived.
	next, previous uint32
	// The sessions of its group. Derived.
	before, after uint32
	nonce         [16]byte
	// The timings that REGISTER told it. A change of the group's rules is for sessions that start later.
	heartbeatMs, timeoutMs uint32
	owner                  uint32 // user; 0: there were none when it began
	consumer               text
	info                   text
}

// Registry holds groups and sessions.
type Registry struct {
	groups    *slab.Slab[group]
	sessions  *slab.Slab[session]
	nextGroup uint32
	lastID    uint64
	// Ended sessions, oldest first.
	endedHead, endedTail, endedCount uint32

	// Derived.
	wheel      *timingwheel.Wheel
	groupNames map[string]uint32
	groupIDs   map[uint32]uint32
	words      map[uint32]*groupWords // by group id
	ended      map[uint64]uint32      // session id to slot, of the ended ones
	consumers  map[consumerKey]uint32 // newest session of a consumer, while it lives
	live       liveTable              // by session id
	lives      []*Live                // the same by slot, for whoever has the lock
	nameBytes  int64                  // of all sessions' names, as in their rows
	binding    sync.Mutex             // guards which sessions end with which connection
	beats      Beats                  // of all groups
	early      atomic.Uint64          // heartbeats that came too early

	// OnViolation is told of a record whose precondition did not hold; the record then does nothing.
	OnViolation func(what string)
	violations  uint64
}

type consumerKey struct {
	group    uint32
	consumer string
}

// New makes an empty registry.
func New() *Registry {
	return &Registry{
		groups:     slab.New[group](),
		sessions:   slab.New[session](),
		nextGroup:  1,
		wheel:      timingwheel.New(0),
		groupNames: map[string]uint32{},
		groupIDs:   map[uint32]uint32{},
		words:      map[uint32]*groupWords{},
		ended:      map[uint64]uint32{},
		consumers:  map[consumerKey]uint32{},
	}
}

// Group is one group as the broker sees it. Rules points into the registry: read only, good until the
// section is left.
type Group struct {
	ID      uint32
	Live    uint32
	Version uint64
	IdleMs  int64 // wall clock since when it has no session, 0 while it has one
	Rules   *Rules
}

func (r *Registry) viewGroup(slot uint32) Group {
	g := r.groups.At(slot)
	return Group{g.id, g.live, g.version, g.idleMs, &g.rules}
}

// GroupNamed finds a group by name.
func (r *Registry) GroupNamed(name string) (Group, bool) {
	slot, ok := r.groupNames[name]
	if !ok {
		return Group{}, false
	}
	return r.viewGroup(slot), true
}

// GroupByID finds a group by id.
func (r *Registry) GroupByID(id uint32) (Group, bool) {
	slot, ok := r.groupIDs[id]
	if !ok {
		return Group{}, false
	}
	return r.viewGroup(slot), true
}

// GroupName is the name of a group.
func (r *Registry) GroupName(id uint32) string {
	if slot, ok := r.groupIDs[id]; ok {
		return r.groups.At(slot).name.String()
	}
	return ""
}

// Groups lists the ids of all groups, by name.
func (r *Registry) Groups() []uint32 {
	names := make([]string, 0, len(r.groupNames))
	for name := range r.groupNames {
		names = append(names, name)
	}
	sort.Strings(names)
	ids := make([]uint32, len(names))
	for i, name := range names {
		ids[i] = r.groups.At(r.groupNames[name]).id
	}
	return ids
}

// GroupNames lists the names of all groups, in no order.
func (r *Registry) GroupNames() []string {
	names := make([]string, 0, len(r.groupNames))
	for name := range r.groupNames {
		names = append(names, name)
	}
	return names
}

// GroupCount is how many groups there are.
func (r *Registry) GroupCount() int { return len(r.groupNames) }

// NextGroupID is the id that the next GROUP record that creates must carry.
func (r *Registry) NextGroupID() uint32 { return r.nextGroup }

// NextSessionID is the id that the next session of the running epoch gets.
func (r *Registry) NextSessionID(epoch uint32) uint64 {
	return max(r.lastID, uint64(epoch)<<32) + 1
}

// Session is one session as the broker sees it.
type Session struct {
	ID      uint64
	Slot    uint32
	Group   uint32 // id
	Ended   bool
	Cause   codec.EndCause
	EndedMs int64
	Nonce   [16]byte
	// HeartbeatMs and TimeoutMs are the timings that the session was told.
	HeartbeatMs, TimeoutMs uint32
}

func (r *Registry) viewSession(slot uint32) Session {
	s := r.sessions.At(slot)
	return Session{s.id, slot, r.groups.At(s.group).id, s.ended, s.cause, s.endedMs, s.nonce, s.heartbeatMs, s.timeoutMs}
}

// slotOf finds a session that lives, or has ended and is remembered.
func (r *Registry) slotOf(id uint64) (slot uint32, ok bool) {
	if l := r.live.find(id); l != nil {
		return l.Slot, true
	}
	slot, ok = r.ended[id]
	return slot, ok
}

// Session finds a session by id, also one that ended not too long ago.
func (r *Registry) Session(id uint64) (Session, bool) {
	slot, ok := r.slotOf(id)
	if !ok {
		return Session{}, false
	}
	return r.viewSession(slot), true
}

// SessionAt is the session in a slot that is in use.
func (r *Registry) SessionAt(slot uint32) Session { return r.viewSession(slot) }

// Names are the consumer id and client info of a session.
func (r *Registry) Names(slot uint32) (consumer, info string) {
	s := r.sessions.At(slot)
	return s.consumer.String(), s.info.String()
}

// OfConsumer is the live session of a consumer id.
func (r *Registry) OfConsumer(group uint32, consumer string) (Session, bool) {
	slot, ok := r.consumers[consumerKey{group, consumer}]
	if !ok {
		return Session{}, false
	}
	return r.viewSession(slot), true
}

// LiveOf lists the live sessions of a group (0: of all), by id.
func (r *Registry) LiveOf(group uint32) []uint64 {
	var ids []uint64
	if slot, ok := r.groupIDs[group]; ok {
		for i := r.groups.At(slot).first; i != 0; i = r.sessions.At(i).after {
			if s := r.sessions.At(i); !s.ended {
				ids = append(ids, s.id)
			}
		}
	} else if group == 0 {
		for _, slot := range r.consumers {
			ids = append(ids, r.sessions.At(slot).id)
		}
	}
	sort.Slice(ids, func(i, j int) bool { return ids[i] < ids[j] })
	return ids
}

// LiveFrom lists the live sessions of a group, by id, from one on, most of them at most. next is where the list goes
// on; 0: there are no more.
func (r *Registry) LiveFrom(group uint32, from uint64, most int) (ids []uint64, next uint64) {
	slot, ok := r.groupIDs[group]
	if !ok {
		return nil, 0
	}
	i := r.groups.At(slot).first
	if at, ok := r.slotOf(from); ok && r.sessions.At(at).group == slot {
		i = at
	}
	for ; i != 0; i = r.sessions.At(i).after { // the ids of live ones ascend
		s := r.sessions.At(i)
		if s.ended || s.id < from {
			continue
		}
		if len(ids) == most {
			return ids, s.id
		}
		ids = append(ids, s.id)
	}
	return ids, 0
}

// EachLive calls visit with the live sessions in limit slots from a slot on. next is where to go on, if there are more.
func (r *Registry) EachLive(from uint32, limit int, visit func(*Live)) (next uint32, more bool) {
	end := min(int(from)+limit, len(r.lives))
	for _, l := range r.lives[min(int(from), end):end] {
		if l != nil {
			visit(l)
		}
	}
	return uint32(end), end < len(r.lives)
}

// LiveAt is the live session in a slot; nil: there is none.
func (r *Registry) LiveAt(slot uint32) *Live {
	if int(slot) >= len(r.lives) {
		return nil
	}
	return r.lives[slot]
}

// Live finds a live session. Safe anywhere, without a lock.
func (r *Registry) Live(id uint64) (*Live, bool) {
	l := r.live.find(id)
	return l, l != nil
}

// Sessions is the number of live sessions.
func (r *Registry) Sessions() int { return len(r.consumers) }

// Violations counts records whose precondition did not hold.
func (r *Registry) Violations() uint64 { return r.violations }

func (r *Registry) violate(format string, args ...any) {
	r.violations++
	if r.OnViolation != nil {
		r.OnViolation(fmt.Sprintf(format, args...))
	}
}

// Serve begins the watch over sessions at the lease clock nowMs: what was live when the log ended gets a
// whole timeout from now.
func (r *Registry) Serve(nowMs int64) {
	for _, id := range r.LiveOf(0) {
		if l, ok := r.Live(id); ok {
			l.Refresh(nowMs)
			l.recovered = true
			r.watch(l, nowMs)
		}
	}
}

func (r *Registry) watch(l *Live, seenMs int64) {
	r.wheel.Schedule(l.Slot, seenMs+l.timeoutMs)
}

// NextTimer is a lower bound of the earliest time at which a session may be found silent.
func (r *Registry) NextTimer() (atMs int64, ok bool) { return r.wheel.Next() }

// Advance moves the timers to now and appends the sessions that have been silent for too long. Each is given out once:
// the caller ends it, or has Resume watch it again.
func (r *Registry) Advance(nowMs int64, limit int, silent []*Live) (_ []*Live, more bool) {
	more = r.wheel.Advance(nowMs, limit, func(slot uint32) {
		l := r.lives[slot]
		if l == nil || l.suspect {
			return
		}
		if seen, alive := l.Seen(); alive {
			if at := l.endsAt(seen); at > nowMs {
				r.wheel.Schedule(slot, at)
				return
			}
		}
		silent = append(silent, l)
		l.suspect = true
	})
	return silent, more
}

// Resume watches a session again that Advance has given out, and that has been heard of since.
func (r *Registry) Resume(l *Live, nowMs int64) {
	l.suspect = false
	seen, _ := l.Seen()
	r.wheel.Schedule(l.Slot, max(l.endsAt(seen), nowMs+1))
}

// Silent tells whether a session has been silent for its timeout, or for its close grace after its connection was
// closed, and when it was heard of last.
func (r *Registry) Silent(l *Live, nowMs int64) (seenMs int64, silent bool) {
	seen, ok := l.Seen()
	return seen, ok && l.endsAt(seen) <= nowMs
}
