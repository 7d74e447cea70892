// Package assign is which session of an assigned group owns which queue. Like the rest of the state the Table changes
// by records and by nothing else. Balance (balance.go) reads it to decide what the next record should say.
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

// Name names a share: a group that reads a topic. Both are ids.
type Name struct {
	Group, Topic uint32
}

// Compare orders shares by topic and group.
func (n Name) Compare(other Name) int {
	return cmp.Or(cmp.Compare(n.Topic, other.Topic), cmp.Compare(n.Group, other.Group))
}

// Owner is to whom a queue belongs.
type Owner struct {
	Session uint64 // 0: nobody
	Claim   uint64 // greater than that of every owner before
}

// Share is the queues of a topic among the sessions of a group.
type Share struct {
	Members Members
	// Owners are by queue; those behind the end have none. A snapshot may read the list: who changes it makes a new one.
	Owners []Owner
}

// Owner is to whom a queue belongs.
func (s *Share) Owner(queue uint16) Owner {
	if s == nil || int(queue) >= len(s.Owners) {
		return Owner{}
	}
	return s.Owners[queue]
}

// Table holds all shares.
type Table struct {
	shares    map[uint32]map[uint32]*Share // by topic and group
	ofSession map[uint64][]Name            // derived
	owned     map[uint64]int               // queues of each session, in all topics; derived

	// OnViolation is told of a record whose precondition did not hold; the record then does nothing. May be nil.
	OnViolation func(what string)
	violations  uint64
	rowBytes    int64
}

// What a share and its parts take in a snapshot.
var (
	shareRowBytes  = codec.RowBytes(&codec.Assign{})
	memberRowBytes = codec.RowBytes(&codec.MemberRow{})
)

// RowBytes is how many bytes the rows of the table come to at most. It costs nothing.
func (t *Table) RowBytes() int64 { return t.rowBytes }

func (s *Share) rowBytes() int64 {
	return shareRowBytes + int64(len(s.Owners))*codec.QueueOwnerBytes + int64(s.Members.Len())*memberRowBytes
}

// New makes an empty table.
func New() *Table {
	return &Table{shares: map[uint32]map[uint32]*Share{}, ofSession: map[uint64][]Name{}, owned: map[uint64]int{}}
}

// Violations is how many records did not fit.
func (t *Table) Violations() uint64 { return t.violations }

func (t *Table) violate(format string, args ...any) {
	t.violations++
	if t.OnViolation != nil {
		t.OnViolation(fmt.Sprintf(format, args...))
	}
}

// Find is a share; nil: no session takes part.
func (t *Table) Find(n Name) *Share { return t.shares[n.Topic][n.Group] }

// OfSession lists the shares that a session takes part in. The list is the table's own.
func (t *Table) OfSession(session uint64) []Name { return t.ofSession[session] }

// TakesPart tells whether a session is one of a share's members, however many those are.
func (t *Table) TakesPart(session uint64, n Name) bool {
	return slices.Contains(t.ofSession[session], n)
}

// OfTopic lists the shares of a topic, by group.
func (t *Table) OfTopic(topic uint32) []Name {
	var names []Name
	for _, group := range slices.Sorted(maps.Keys(t.shares[topic])) {
		names = append(names, Name{group, topic})
	}
	return names
}

// Names lists all shares, by topic and group.
func (t *Table) Names() (names []Name) {
	for _, topic := range slices.Sorted(maps.Keys(t.shares)) {
		names = append(names, t.OfTopic(topic)...)
	}
	return names
}

// Owned is how many queues a session has, in all topics.
func (t *Table) Owned(session uint64) int { return t.owned[session] }

// addShare makes a share for its first member.
func (t *Table) addShare(n Name) *Share {
	if t.shares[n.Topic] == nil {
		t.shares[n.Topic] = map[uint32]*Share{}
	}
	s := &Share{Members: newMembers()}
	t.shares[n.Topic][n.Group] = s
	t.rowBytes += s.rowBytes()
	return s
}

// removeShare forgets a share whose last member has gone.
func (t *Table) removeShare(n Name) {
	t.rowBytes -= t.Find(n).rowBytes()
	if delete(t.shares[n.Topic], n.Group); len(t.shares[n.Topic]) == 0 {
		delete(t.shares, n.Topic)
	}
}

// Join applies a JOIN record.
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

// Assign applies an ASSIGN record.
func (t *Table) Assign(r *codec.Assign) {
	n := Name{r.Group, r.Topic}
	s := t.Find(n)
	if s == nil {
		t.violate("queues of topic %d are given to sessions of group %d, which has none", r.Topic, r.Group)
		return
	}
	for _, q := range r.Queues {
		if q.Session != 0 && !t.TakesPart(q.Session, n) || q.Claim <= s.Owner(q.Queue).Claim {
			t.violate("queue %d of topic %d is given to session %d by claim %d", q.Queue, r.Topic, q.Session, q.Claim)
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
		t.count(x.Session, -1)
		*x = Owner{q.Session, q.Claim}
		t.count(x.Session, 1)
	}
}

func (t *Table) count(session uint64, n int) {
	if session == 0 {
		return
	}
	if t.owned[session] += n; t.owned[session] == 0 {
		delete(t.owned, session)
	}
}

// EndSession takes a session out of all shares. Its queues belong to nobody then.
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

// DropTopic forgets the shares of a topic that goes.
func (t *Table) DropTopic(topic uint32) {
	for group, s := range t.shares[topic] {
		t.rowBytes -= s.rowBytes()
		for _, o := range s.Owners {
			t.count(o.Session, -1)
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

// Hash is the same for equal states.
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

// Audit recomputes what the table counts. live tells whether a session is one that lives, of a group.
func (t *Table) Audit(live func(session uint64, group uint32) bool) error {
	owned, members, rowBytes := map[uint64]int{}, 0, int64(0)
	for _, n := range t.Names() {
		s := t.Find(n)
		rowBytes += s.rowBytes()
		members += s.Members.Len()
		for m := range s.Members.All() {
			if !live(m, n.Group) || !slices.Contains(t.ofSession[m], n) {
				return fmt.Errorf("session %d shares topic %d in group %d", m, n.Topic, n.Group)
			}
		}
		for q, o := range s.Owners {
			if o.Session == 0 {
				continue
			}
			if !t.TakesPart(o.Session, n) {
				return fmt.Errorf("queue %d of topic %d belongs to session %d, which takes no part", q, n.Topic, o.Session)
			}
			owned[o.Session]++
		}
	}
	for _, names := range t.ofSession {
		members -= len(names)
	}
	if members != 0 || !maps.Equal(owned, t.owned) {
		return fmt.Errorf("%d sessions are listed for shares that they have no part in, or not; or own %v, not %v", -members, owned, t.owned)
	}
	if rowBytes != t.rowBytes {
		return fmt.Errorf("the rows of the shares have %d bytes, %d are counted", rowBytes, t.rowBytes)
	}
	return nil
}

// View is the table as it was when it was frozen.
type View struct {
	names  []Name
	shares []Share
}

// Freeze takes a view. It costs the same for each share, however many members it has.
func (t *Table) Freeze() *View {
	v := &View{names: t.Names()}
	for _, n := range v.names {
		s := t.Find(n)
		v.shares = append(v.shares, Share{s.Members.frozen(), s.Owners})
	}
	return v
}

// Rows gives out the view for a snapshot.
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

// Loader takes the rows of a snapshot.
type Loader struct {
	t     *Table
	share *codec.Assign // whose members come
}

// Load begins to load a snapshot into an empty table.
func (t *Table) Load() *Loader { return &Loader{t: t} }

// Row takes a row.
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
		return fmt.Errorf("session %d takes part in nothing", r.Session)
	}
	l.t.Join(Name{l.share.Group, l.share.Topic}, r.Session)
	return nil
}

// Finish ends the newest share.
func (l *Loader) Finish() error {
	if l.share == nil {
		return nil
	}
	before := l.t.violations
	slices.SortFunc(l.share.Queues, func(a, b codec.QueueOwner) int { return cmp.Compare(a.Queue, b.Queue) })
	if l.t.Assign(l.share); l.t.violations != before {
		return fmt.Errorf("the queues of topic %d do not fit the sessions of group %d", l.share.Topic, l.share.Group)
	}
	l.share = nil
	return nil
}
