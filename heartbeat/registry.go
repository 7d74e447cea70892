// Package heartbeat tracks consumer groups and their sessions, and detects sessions whose clients have gone silent.
//
// A session is one generation of a consumer id in a group. Groups and sessions change only when log records are applied
// (apply.go). A session's last sign of life and its connection are not recorded. They are kept in [Live], which every
// request of the session refreshes without a lock. A timer reports sessions that appear silent, and the broker checks
// them again before it appends SESSION_END.
//
// # Invariants
//
//  1. A consumer id has at most one live session in its group, which is its newest.
//  2. Session ids increase and are never reused. An id is epoch << 32 | counter.
//  3. A group's version increases whenever one of its sessions starts or ends.
//  4. A session has an unexpired Live if and only if it has not ended. The one exception is the time between
//     [Live.Expire] and the SESSION_END record, which the broker appends before it releases the journal lock.
//
// # Locks
//
// The journal lock guards the [Registry]. The methods Live, Beat, Beats, EarlyBeats, Bind, Bound and Forget do not need
// it. Registry.bindMu and Beats.mu are locked after the journal lock, and no other lock is taken while they are held.
package heartbeat

import (
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/container/slab"
	"github.com/leasemq/leasemq/internal/container/timingwheel"
	"github.com/leasemq/leasemq/internal/state/sites"
)

// maxEnded is the number of ended sessions that the registry remembers, so that a client that uses one can learn why it
// ended.
const maxEnded = 16 << 10

// text stores a string of up to 255 bytes inline, so that the structs in a slab contain no pointers.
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
	live    uint32 // number of live sessions
	rules   Rules
	stated  statedValues
	version uint64
	// idleMs is the wall clock at which the group's hold period began: when it was created, when its last session
	// ended, or at HoldAnew. It is meaningless while the group has a session.
	idleMs int64
	// The ends of the list of its sessions, including ended ones. Snapshots do not store them.
	first, last uint32
	name        text
}

type session struct {
	id      uint64
	group   uint32 // slot of its group
	ended   bool
	cause   codec.EndCause
	endedMs int64
	// Links in the list of ended sessions, oldest first. Snapshots store only the order.
	nextEnded, prevEnded uint32
	// Links in the list of its group's sessions. Snapshots do not store them.
	prevInGroup, nextInGroup uint32
	nonce                    [16]byte
	// The timings that REGISTER returned. A change of the group's rules affects only later sessions.
	heartbeatMs, timeoutMs uint32
	owner                  uint32 // user id; 0 if the broker had no users when the session started
	isWorker               bool
	maxFailures            uint8 // the limit that a worker has stated, or 0
	consumer               text
	info                   text
}

// Registry holds all groups, their live sessions, and the most recently ended sessions.
type Registry struct {
	groups    *slab.Slab[group]
	sessions  *slab.Slab[session]
	nextGroup uint32
	lastID    uint64
	// The list of ended sessions, oldest first.
	endedHead, endedTail, endedCount uint32

	// The following fields are not stored in snapshots.
	wheel      *timingwheel.Wheel
	groupNames map[string]uint32
	groupIDs   map[uint32]uint32
	shared     map[uint32]*sharedGroup // by group id
	ended      map[uint64]uint32       // slots of ended sessions, by session id
	consumers  map[consumerKey]uint32  // slot of each consumer's live session
	live       liveTable               // live sessions by id; readable without a lock
	liveBySlot []*Live                 // live sessions by slot; needs the journal lock
	nameBytes  int64                   // total size of all sessions' consumer ids and client infos
	bindMu     sync.Mutex              // guards the bindings between sessions and connections
	beats      Beats                   // heartbeat metrics of all groups
	earlyBeats atomic.Uint64           // number of heartbeats that arrived too early
	slowMs     atomic.Int64            // see slow.go

	// OnViolation, if set, is called for a record whose precondition does not hold. Such a record has no effect.
	OnViolation func(what string)
	violations  uint64
}

type consumerKey struct {
	group    uint32
	consumer string
}

// New returns an empty registry.
func New() *Registry {
	return &Registry{
		groups:     slab.New[group](),
		sessions:   slab.New[session](),
		nextGroup:  1,
		wheel:      timingwheel.New(0),
		groupNames: map[string]uint32{},
		groupIDs:   map[uint32]uint32{},
		shared:     map[uint32]*sharedGroup{},
		ended:      map[uint64]uint32{},
		consumers:  map[consumerKey]uint32{},
	}
}

// Group describes a consumer group. Live is its number of live sessions. Rules points into the registry, so it is
// read-only and valid only until the journal lock is released.
type Group struct {
	ID      uint32
	Live    uint32
	Version uint64
	IdleMs  int64 // wall clock since which the group has had no session; 0 while it has one
	Rules   *Rules
}

func (r *Registry) viewGroup(slot uint32) Group {
	g := r.groups.At(slot)
	return Group{g.id, g.live, g.version, g.idleMs, &g.rules}
}

// GroupNamed finds a group by name. Like Groups, GroupNames and GroupCount, it omits the group that stores what the
// broker knows of its sites.
func (r *Registry) GroupNamed(name string) (Group, bool) {
	slot, ok := r.groupNames[name]
	if !ok || name == sites.Group {
		return Group{}, false
	}
	return r.viewGroup(slot), true
}

// SitesGroup returns the id of the group that stores what the broker knows of its sites, or 0 if there is none.
func (r *Registry) SitesGroup() uint32 {
	if slot, ok := r.groupNames[sites.Group]; ok {
		return r.groups.At(slot).id
	}
	return 0
}

// GroupByID finds a group by id.
func (r *Registry) GroupByID(id uint32) (Group, bool) {
	slot, ok := r.groupIDs[id]
	if !ok {
		return Group{}, false
	}
	return r.viewGroup(slot), true
}

// GroupName returns the name of a group, or "" if the group does not exist.
func (r *Registry) GroupName(id uint32) string {
	if slot, ok := r.groupIDs[id]; ok {
		return r.groups.At(slot).name.String()
	}
	return ""
}

// Groups returns the ids of all groups, sorted by name.
func (r *Registry) Groups() []uint32 { return r.sortedIDs(r.GroupNames()) }

// sortedIDs sorts the names of groups, and returns their ids.
func (r *Registry) sortedIDs(names []string) []uint32 {
	slices.Sort(names)
	ids := make([]uint32, len(names))
	for i, name := range names {
		ids[i] = r.groups.At(r.groupNames[name]).id
	}
	return ids
}

// GroupNames returns the names of all groups, in no particular order.
func (r *Registry) GroupNames() []string {
	names := slices.AppendSeq(make([]string, 0, len(r.groupNames)), maps.Keys(r.groupNames))
	return slices.DeleteFunc(names, func(name string) bool { return name == sites.Group })
}

// GroupCount returns the number of groups.
func (r *Registry) GroupCount() int {
	if r.SitesGroup() != 0 {
		return len(r.groupNames) - 1
	}
	return len(r.groupNames)
}

// NextGroupID returns the id that the record for the next new group must have.
func (r *Registry) NextGroupID() uint32 { return r.nextGroup }

// NextSessionID returns the id for the next session in the given epoch, which must be the current one.
func (r *Registry) NextSessionID(epoch uint32) uint64 {
	return max(r.lastID, uint64(epoch)<<32) + 1
}

// Session describes a live or ended session.
type Session struct {
	ID      uint64
	Slot    uint32
	Group   uint32 // id of its group
	Ended   bool
	Cause   codec.EndCause
	EndedMs int64
	Nonce   [16]byte
	// HeartbeatMs and TimeoutMs are the timings that REGISTER returned to the client.
	HeartbeatMs, TimeoutMs uint32
}

func (r *Registry) viewSession(slot uint32) Session {
	s := r.sessions.At(slot)
	return Session{s.id, slot, r.groups.At(s.group).id, s.ended, s.cause, s.endedMs, s.nonce, s.heartbeatMs, s.timeoutMs}
}

// slotOf returns the slot of a live session, or of an ended one that is still remembered.
func (r *Registry) slotOf(id uint64) (slot uint32, ok bool) {
	if l := r.live.find(id); l != nil {
		return l.Slot, true
	}
	slot, ok = r.ended[id]
	return slot, ok
}

// Session finds a live or recently ended session by id.
func (r *Registry) Session(id uint64) (Session, bool) {
	slot, ok := r.slotOf(id)
	if !ok {
		return Session{}, false
	}
	return r.viewSession(slot), true
}

// SessionAt returns the session in slot, which must be in use.
func (r *Registry) SessionAt(slot uint32) Session { return r.viewSession(slot) }

// Names returns the consumer id and client info of the session in slot.
func (r *Registry) Names(slot uint32) (consumer, info string) {
	s := r.sessions.At(slot)
	return s.consumer.String(), s.info.String()
}

// OfConsumer returns the live session of a consumer id in a group.
func (r *Registry) OfConsumer(group uint32, consumer string) (Session, bool) {
	slot, ok := r.consumers[consumerKey{group, consumer}]
	if !ok {
		return Session{}, false
	}
	return r.viewSession(slot), true
}

// LiveOf returns the sorted ids of a group's live sessions. Group 0 stands for all groups.
func (r *Registry) LiveOf(group uint32) []uint64 {
	var ids []uint64
	if slot, ok := r.groupIDs[group]; ok {
		for i := r.groups.At(slot).first; i != 0; i = r.sessions.At(i).nextInGroup {
			if s := r.sessions.At(i); !s.ended {
				ids = append(ids, s.id)
			}
		}
	} else if group == 0 {
		for _, slot := range r.consumers {
			ids = append(ids, r.sessions.At(slot).id)
		}
	}
	slices.Sort(ids)
	return ids
}

// LiveFrom returns up to limit ids of a group's live sessions in ascending order, starting at the id from. next is the
// value of from for the following page, or 0 if there is none.
func (r *Registry) LiveFrom(group uint32, from uint64, limit int) (ids []uint64, next uint64) {
	slot, ok := r.groupIDs[group]
	if !ok {
		return nil, 0
	}
	i := r.groups.At(slot).first
	if at, ok := r.slotOf(from); ok && r.sessions.At(at).group == slot {
		i = at
	}
	for ; i != 0; i = r.sessions.At(i).nextInGroup { // live sessions are listed in order of id
		s := r.sessions.At(i)
		if s.ended || s.id < from {
			continue
		}
		if len(ids) == limit {
			return ids, s.id
		}
		ids = append(ids, s.id)
	}
	return ids, 0
}

// EachLive calls visit for each live session in the slots [from, from+limit). If more is true, next is the value of
// from for the following call.
func (r *Registry) EachLive(from uint32, limit int, visit func(*Live)) (next uint32, more bool) {
	end := min(int(from)+limit, len(r.liveBySlot))
	for _, l := range r.liveBySlot[min(int(from), end):end] {
		if l != nil {
			visit(l)
		}
	}
	return uint32(end), end < len(r.liveBySlot)
}

// LiveAt returns the live session in slot, or nil.
func (r *Registry) LiveAt(slot uint32) *Live {
	if int(slot) >= len(r.liveBySlot) {
		return nil
	}
	return r.liveBySlot[slot]
}

// Live finds a live session by id. Any goroutine may call it, without a lock.
func (r *Registry) Live(id uint64) (*Live, bool) {
	l := r.live.find(id)
	return l, l != nil
}

// Sessions returns the number of live sessions.
func (r *Registry) Sessions() int { return len(r.consumers) }

// Violations returns the number of records whose precondition did not hold.
func (r *Registry) Violations() uint64 { return r.violations }

func (r *Registry) violate(format string, args ...any) {
	r.violations++
	if r.OnViolation != nil {
		r.OnViolation(fmt.Sprintf(format, args...))
	}
}

// Serve gives every recovered live session a full timeout from the lease clock nowMs. Call it when serving starts.
func (r *Registry) Serve(nowMs int64) {
	for _, id := range r.LiveOf(0) {
		if l, ok := r.Live(id); ok {
			l.Refresh(nowMs)
			l.recovered = true
			r.startTimer(l, nowMs)
		}
	}
}

// DelayTimeouts lets the timeout of no live session begin before the lease clock fromMs. Close graces are not delayed.
func (r *Registry) DelayTimeouts(fromMs int64) {
	for _, id := range r.LiveOf(0) {
		if l, ok := r.Live(id); ok {
			l.timeoutFromMs.Store(fromMs)
		}
	}
}

func (r *Registry) startTimer(l *Live, seenMs int64) {
	r.schedule(l, seenMs+l.timeoutMs)
}

// NextTimer returns a lower bound for the lease clock at which Advance will next find a silent session. ok is false if
// no timer is set.
func (r *Registry) NextTimer() (atMs int64, ok bool) {
	atMs, ok = r.wheel.Next()
	return atMs - r.SlowMs(), ok
}

// Advance moves the session timers to the lease clock nowMs, and appends the sessions that are past their deadline to
// silent. It does at most limit steps of work, and more reports whether any is left. It returns a session only once, so
// the caller must either end the session or pass it to Resume.
func (r *Registry) Advance(nowMs int64, limit int, silent []*Live) (_ []*Live, more bool) {
	more = r.wheel.Advance(nowMs+r.SlowMs(), limit, func(slot uint32) {
		l := r.liveBySlot[slot]
		if l == nil || l.suspect {
			return
		}
		if seen, alive := l.Seen(); alive {
			if at := l.deadlineMs(seen); at > nowMs {
				r.schedule(l, at)
				return
			}
		}
		silent = append(silent, l)
		l.suspect, l.suspectedMs = true, r.SlowMs()
	})
	return silent, more
}

// Resume restarts the timer of a session that Advance returned, but that has given a sign of life or was excused since.
func (r *Registry) Resume(l *Live, nowMs int64) {
	l.suspect = false
	seen, _ := l.Seen()
	r.schedule(l, max(l.deadlineMs(seen), nowMs+1))
}

// Silent reports whether the session's timeout or close grace has run out at the lease clock nowMs. It also returns the
// last sign of life, to be passed to Live.Expire. silent is false if the session has already expired.
func (r *Registry) Silent(l *Live, nowMs int64) (seenMs int64, silent bool) {
	seen, ok := l.Seen()
	return seen, ok && l.deadlineMs(seen) <= nowMs
}
