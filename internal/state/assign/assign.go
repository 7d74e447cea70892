// Package assign tracks which session of an assigned group owns each queue of a topic. A share is the set of a topic's
// queues together with the sessions of one group that divide them among themselves.
//
// Only log records change a Table. Balance (balance.go) reads it to decide what the next ASSIGN record should contain.
// These invariants hold:
//
//   - A share exists only while it has members, and its members are live sessions of its group.
//   - A queue has at most one owner in a share, and that owner is a member.
//   - While a share exists, the claim of each of its queues increases with every assignment.
//
// The package has no locks. The caller must hold the journal lock for every use of a Table. Another goroutine may read
// a View without it.
package assign

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"

	"github.com/cespare/xxhash/v2"

	"github.com/leasemq/leasemq/codec"
)

// Name identifies a share by the ids of its group and its topic.
type Name struct {
	Group, Topic uint32
}

// Compare orders names by topic, and then by group.
func (n Name) Compare(other Name) int {
	return cmp.Or(cmp.Compare(n.Topic, other.Topic), cmp.Compare(n.Group, other.Group))
}

// Owner identifies the session that owns a queue.
type Owner struct {
	Session uint64 // 0 if the queue has no owner
	Claim   uint64 // fencing number, greater than that of every earlier assignment of the queue
}

// Share holds the sessions of a group that read a topic, and which of them owns each queue.
type Share struct {
	Members Members
	// Owners is indexed by queue. Queues beyond its end have no owner. A View may share the slice, so it is copied
	// before every change.
	Owners []Owner
}

// Owner returns the owner of a queue, or the zero Owner if it has never had one. s may be nil.
func (s *Share) Owner(queue uint16) Owner {
	if s == nil || int(queue) >= len(s.Owners) {
		return Owner{}
	}
	return s.Owners[queue]
}

// Table holds the shares of all assigned groups. It is not safe for concurrent use.
type Table struct {
	shares    map[uint32]map[uint32]*Share // by topic id and group id
	ofSession map[uint64][]Name            // the shares of which each session is a member; derived
	owned     map[uint64]int               // number of queues that each session owns in all topics; derived

	// OnViolation, if not nil, is called when the precondition of a record does not hold. The record is ignored.
	OnViolation func(what string)
	violations  uint64
	rowBytes    int64
}

// These are the snapshot bytes that an empty share and one member take.
var (
	shareRowBytes  = codec.RowBytes(&codec.Assign{})
	memberRowBytes = codec.RowBytes(&codec.MemberRow{})
)

// RowBytes returns an upper bound of the size of the table's snapshot rows. It takes constant time.
func (t *Table) RowBytes() int64 { return t.rowBytes }

func (s *Share) rowBytes() int64 {
	return shareRowBytes + int64(len(s.Owners))*codec.QueueOwnerBytes + int64(s.Members.Len())*memberRowBytes
}

// New returns an empty table.
func New() *Table {
	return &Table{shares: map[uint32]map[uint32]*Share{}, ofSession: map[uint64][]Name{}, owned: map[uint64]int{}}
}

// Violations returns the number of records whose precondition did not hold.
func (t *Table) Violations() uint64 { return t.violations }

func (t *Table) violate(format string, args ...any) {
	t.violations++
	if t.OnViolation != nil {
		t.OnViolation(fmt.Sprintf(format, args...))
	}
}

// Find returns the share with a name, or nil if it has no members.
func (t *Table) Find(n Name) *Share { return t.shares[n.Topic][n.Group] }

// OfSession returns the shares of which a session is a member. The caller must not modify the slice.
func (t *Table) OfSession(session uint64) []Name { return t.ofSession[session] }

// TakesPart reports whether a session is a member of a share. Its cost does not depend on the number of members.
func (t *Table) TakesPart(session uint64, n Name) bool {
	return slices.Contains(t.ofSession[session], n)
}

// OfTopic returns the names of a topic's shares, sorted by group.
func (t *Table) OfTopic(topic uint32) []Name {
	var names []Name
	for _, group := range slices.Sorted(maps.Keys(t.shares[topic])) {
		names = append(names, Name{group, topic})
	}
	return names
}

// Names returns the names of all shares, sorted by topic and then by group.
func (t *Table) Names() (names []Name) {
	for _, topic := range slices.Sorted(maps.Keys(t.shares)) {
		names = append(names, t.OfTopic(topic)...)
	}
	return names
}

// Owned returns the number of queues that a session owns in all topics.
func (t *Table) Owned(session uint64) int { return t.owned[session] }

// addShare creates an empty share. The caller must add its first member.
func (t *Table) addShare(n Name) *Share {
	if t.shares[n.Topic] == nil {
		t.shares[n.Topic] = map[uint32]*Share{}
	}
	s := &Share{Members: newMembers()}
	t.shares[n.Topic][n.Group] = s
	t.rowBytes += s.rowBytes()
	return s
}

// removeShare deletes a share whose last member has left.
func (t *Table) removeShare(n Name) {
	t.rowBytes -= t.Find(n).rowBytes()
	if delete(t.shares[n.Topic], n.Group); len(t.shares[n.Topic]) == 0 {
		delete(t.shares, n.Topic)
	}
}

// Join applies a JOIN record, which makes a session a member of a share. It creates the share if necessary.
func (t *Table) Join(n Name, session uint64) {
	if t.TakesPart(session, n) {
		t.violate("session %d joins topic %d again", session, n.Topic)
		return
	}
	s := t.Find(n)
	if s == nil {
		s = t.addShare(n)
	}
	s.Members.add(session)
	t.rowBytes += memberRowBytes
	t.ofSession[session] = append(t.ofSession[session], n)
}

// Assign applies an ASSIGN record, which sets the owners of queues. If any new owner is not a member, or any claim does
// not increase, the whole record is ignored.
func (t *Table) Assign(r *codec.Assign) {
	n := Name{r.Group, r.Topic}
	s := t.Find(n)
	if s == nil {
		t.violate("queues of topic %d are assigned in group %d, which has no members for that topic", r.Topic, r.Group)
		return
	}
	for _, q := range r.Queues {
		if q.Session != 0 && !t.TakesPart(q.Session, n) || q.Claim <= s.Owner(q.Queue).Claim {
			t.violate("queue %d of topic %d is assigned to session %d with claim %d: not a member, or a stale claim",
				q.Queue, r.Topic, q.Session, q.Claim)
			return
		}
	}
	s.Owners = slices.Clone(s.Owners)
	for _, q := range r.Queues {
		for int(q.Queue) >= len(s.Owners) {
			s.Owners = append(s.Owners, Owner{})
			t.rowBytes += codec.QueueOwnerBytes
		}
		x := &s.Owners[q.Queue]
		t.addOwned(x.Session, -1)
		*x = Owner{q.Session, q.Claim}
		t.addOwned(x.Session, 1)
	}
}

func (t *Table) addOwned(session uint64, n int) {
	if session == 0 {
		return
	}
	if t.owned[session] += n; t.owned[session] == 0 {
		delete(t.owned, session)
	}
}

// EndSession removes a session from all its shares, and leaves its queues without an owner.
func (t *Table) EndSession(session uint64) {
	for _, n := range t.ofSession[session] {
		s := t.Find(n)
		s.Members.remove(session)
		t.rowBytes -= memberRowBytes
		switch {
		case s.Members.Len() == 0:
			t.removeShare(n)
		case t.Owned(session) > 0:
			s.Owners = slices.Clone(s.Owners)
			for i := range s.Owners {
				if s.Owners[i].Session == session {
					s.Owners[i].Session = 0
				}
			}
		}
	}
	delete(t.ofSession, session)
	delete(t.owned, session)
}

// DropTopic removes the shares of a deleted topic.
func (t *Table) DropTopic(topic uint32) {
	for group, s := range t.shares[topic] {
		t.rowBytes -= s.rowBytes()
		for _, o := range s.Owners {
			t.addOwned(o.Session, -1)
		}
		for session := range s.Members.All() {
			names := slices.DeleteFunc(t.ofSession[session], func(n Name) bool { return n == Name{group, topic} })
			if t.ofSession[session] = names; len(names) == 0 {
				delete(t.ofSession, session)
			}
		}
	}
	delete(t.shares, topic)
}

// Hash returns a hash that is equal for equal states.
func (t *Table) Hash() uint64 {
	h := xxhash.New()
	put := func(vs ...uint64) {
		var b [8]byte
		for _, v := range vs {
			binary.LittleEndian.PutUint64(b[:], v)
			_, _ = h.Write(b[:]) // never fails
		}
	}
	for _, n := range t.Names() {
		s := t.Find(n)
		put(uint64(n.Group)<<32|uint64(n.Topic), uint64(s.Members.Len()), uint64(len(s.Owners)))
		put(slices.Collect(s.Members.All())...)
		for _, o := range s.Owners {
			put(o.Session, o.Claim)
		}
	}
	return h.Sum64()
}

// Audit recomputes the table's counters and indexes, and returns an error for the first inconsistency. live must report
// whether a session is live and belongs to a group.
func (t *Table) Audit(live func(session uint64, group uint32) bool) error {
	owned, members, rowBytes := map[uint64]int{}, 0, int64(0)
	for _, n := range t.Names() {
		s := t.Find(n)
		rowBytes += s.rowBytes()
		members += s.Members.Len()
		for m := range s.Members.All() {
			if !live(m, n.Group) || !slices.Contains(t.ofSession[m], n) {
				return fmt.Errorf("session %d is a member for topic %d in group %d, but is not live or not indexed",
					m, n.Topic, n.Group)
			}
		}
		for q, o := range s.Owners {
			if o.Session == 0 {
				continue
			}
			if !t.TakesPart(o.Session, n) {
				return fmt.Errorf("queue %d of topic %d is owned by session %d, which is not a member",
					q, n.Topic, o.Session)
			}
			owned[o.Session]++
		}
	}
	for _, names := range t.ofSession {
		members -= len(names)
	}
	if members != 0 || !maps.Equal(owned, t.owned) {
		return fmt.Errorf("the index of sessions has %d surplus memberships; sessions own %v queues, with counters %v",
			-members, owned, t.owned)
	}
	if rowBytes != t.rowBytes {
		return fmt.Errorf("the rows of the shares take %d bytes, but the counter is %d", rowBytes, t.rowBytes)
	}
	return nil
}

// View is a frozen copy of a Table, from which another goroutine can write a snapshot.
type View struct {
	names  []Name
	shares []Share
}

// Freeze returns a view of the current state. It takes constant time per share, however many members the share has.
func (t *Table) Freeze() *View {
	v := &View{names: t.Names()}
	for _, n := range v.names {
		s := t.Find(n)
		v.shares = append(v.shares, Share{s.Members.frozen(), s.Owners})
	}
	return v
}

// Rows calls emit with the snapshot rows of the view: each share, followed by its members. It returns the first error
// from emit.
func (v *View) Rows(emit func(codec.RowKind, []byte) error) error {
	for i, s := range v.shares {
		row := codec.Assign{Group: v.names[i].Group, Topic: v.names[i].Topic}
		for q, o := range s.Owners {
			if o != (Owner{}) {
				row.Queues = append(row.Queues, codec.QueueOwner{Queue: uint16(q), Session: o.Session, Claim: o.Claim})
			}
		}
		if err := emit(codec.RowShare, row.Append(nil)); err != nil {
			return err
		}
		for session := range s.Members.All() {
			if err := emit(codec.RowMember, (&codec.MemberRow{Session: session}).Append(nil)); err != nil {
				return err
			}
		}
	}
	return nil
}

// Loader fills an empty table from the rows of a snapshot.
type Loader struct {
	t     *Table
	share *codec.Assign // the current share; its owners are applied after its members are loaded
}

// Load returns a Loader for the empty table t.
func (t *Table) Load() *Loader { return &Loader{t: t} }

// Row loads one RowShare or RowMember. Rows must arrive in the order in which they were written.
func (l *Loader) Row(kind codec.RowKind, b []byte) error {
	if kind == codec.RowShare {
		r := new(codec.Assign)
		if err := r.Decode(b); err != nil {
			return err
		}
		err := l.Finish()
		l.share = r
		return err
	}
	var r codec.MemberRow
	if err := r.Decode(b); err != nil {
		return err
	}
	if l.share == nil {
		return fmt.Errorf("the member row of session %d does not follow a share row", r.Session)
	}
	l.t.Join(Name{l.share.Group, l.share.Topic}, r.Session)
	return nil
}

// Finish completes the current share, and must be called after the last row. It returns an error if the share's owners
// contradict its members.
func (l *Loader) Finish() error {
	if l.share == nil {
		return nil
	}
	before := l.t.violations
	slices.SortFunc(l.share.Queues, func(a, b codec.QueueOwner) int { return cmp.Compare(a.Queue, b.Queue) })
	if l.t.Assign(l.share); l.t.violations != before {
		return fmt.Errorf("the queue owners of topic %d do not match the members of group %d",
			l.share.Topic, l.share.Group)
	}
	l.share = nil
	return nil
}
