// Package access is the state of users: who may log in, and what each may do with which topics and groups.
//
// Users change by USER records only. The table belongs to who has the lock of the state. Rules are never changed but
// replaced, so that requests can be checked without the lock.
package access

import (
	"cmp"
	"fmt"
	"maps"
	"path"
	"slices"
	"sync/atomic"

	"github.com/cespare/xxhash/v2"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// allows tells whether a right is enough for one action.
func allows(r *protocol.UserRight, action uint8, of protocol.NamesOf, name string) bool {
	actions := r.Actions
	if actions&protocol.MayManage != 0 {
		actions |= protocol.MaySend | protocol.MayConsume
	}
	if actions&protocol.MayConsume != 0 {
		actions |= protocol.MayLook
	}
	if actions&action == 0 || r.Of != protocol.NamesOfAll && r.Of != of {
		return false
	}
	if r.Pattern == "*" {
		return true
	}
	matches, _ := path.Match(r.Pattern, name) // patterns were checked
	return matches && name != ""
}

// User is one user. It is never changed, but replaced.
type User struct {
	ID     uint32
	Name   string
	Secret protocol.UserSecret
	Limits []codec.Rule // sorted by number; see protocol.UserLimitTypes
	Rights []protocol.UserRight
}

// May tells whether u may do something with a topic or a group. An empty name stands for all of the kind.
func (u *User) May(action uint8, of protocol.NamesOf, name string) bool {
	for i := range u.Rights {
		if allows(&u.Rights[i], action, of, name) {
			return true
		}
	}
	return false
}

// Limit is the value of a limit; 0: there is none.
func (u *User) Limit(number uint8) uint64 {
	for i := range u.Limits {
		if x := &u.Limits[i]; x.Number == number && x.InForce {
			return x.Value
		}
	}
	return 0
}

// LimitText is a limit as the command line takes it, like "requests=1000".
func (u *User) LimitText(number uint8) string {
	return protocol.UserLimit{Number: number, Value: u.Limit(number)}.String()
}

// WithLimits are the limits of u after a change, of which a value of 0 takes a limit away.
func (u *User) WithLimits(change []protocol.UserLimit) []codec.Rule {
	limits := slices.Clone(u.Limits)
	for _, x := range change {
		i, found := slices.BinarySearchFunc(limits, x.Number, func(r codec.Rule, number uint8) int { return cmp.Compare(r.Number, number) })
		if found {
			limits = slices.Delete(limits, i, i+1)
		}
		if x.Value > 0 {
			limits = slices.Insert(limits, i, codec.Rule{Number: x.Number, InForce: true, Value: x.Value})
		}
	}
	return limits
}

// Administers tells whether u may do everything, which includes the administration of users.
func (u *User) Administers() bool {
	return u.May(protocol.MayManage, protocol.NamesOfAll, "")
}

// Rules are the users of one moment. Whoever has them may read them without a lock.
type Rules struct {
	byName map[string]*User
	byID   map[uint32]*User
	nextID uint32
	bytes  int64 // of the rows of all users
}

// Named finds a user by name.
func (r *Rules) Named(name string) (*User, bool) {
	u, ok := r.byName[name]
	return u, ok
}

// WithID finds a user by id.
func (r *Rules) WithID(id uint32) (*User, bool) {
	u, ok := r.byID[id]
	return u, ok
}

// Users lists them by name.
func (r *Rules) Users() []*User {
	return slices.SortedFunc(maps.Values(r.byID), func(a, b *User) int { return cmp.Compare(a.Name, b.Name) })
}

// Len is how many users there are. 0: nobody needs to log in.
func (r *Rules) Len() int { return len(r.byID) }

// Table holds the users.
type Table struct {
	rules atomic.Pointer[Rules]

	// OnViolation is told of a record whose precondition did not hold; the record then does nothing.
	OnViolation func(what string)
	violations  uint64
}

// New makes a table without users.
func New() *Table {
	t := new(Table)
	t.rules.Store(&Rules{nextID: 1})
	return t
}

// Rules are those in force. It may be called without the lock of the state.
func (t *Table) Rules() *Rules { return t.rules.Load() }

// NextID is the id that the next USER record that creates must carry.
func (t *Table) NextID() uint32 { return t.Rules().nextID }

// Violations counts records whose precondition did not hold.
func (t *Table) Violations() uint64 { return t.violations }

func (t *Table) violate(format string, args ...any) {
	t.violations++
	if t.OnViolation != nil {
		t.OnViolation(fmt.Sprintf(format, args...))
	}
}

// Apply applies a USER record.
func (t *Table) Apply(r *codec.User) {
	now := t.Rules()
	old, known := now.WithID(r.ID)
	_, taken := now.Named(string(r.Name))
	next := &Rules{maps.Clone(now.byName), maps.Clone(now.byID), now.nextID, now.bytes}
	switch {
	case r.Op == codec.OpCreate && !known && !taken && r.ID == now.nextID:
		next.nextID++
	case (r.Op == codec.OpUpdate || r.Op == codec.OpDelete) && known && old.Name == string(r.Name):
	default:
		t.violate("operation %d of user %d %q", r.Op, r.ID, r.Name)
		return
	}
	if r.Op != codec.OpCreate {
		next.remove(old)
	}
	if r.Op != codec.OpDelete {
		next.add(userOf(r))
	}
	t.rules.Store(next)
}

func (r *Rules) add(u *User) {
	if r.byID == nil {
		r.byName, r.byID = map[string]*User{}, map[uint32]*User{}
	}
	r.byName[u.Name], r.byID[u.ID] = u, u
	r.bytes += u.rowBytes()
}

func (r *Rules) remove(u *User) {
	delete(r.byName, u.Name)
	delete(r.byID, u.ID)
	r.bytes -= u.rowBytes()
}

func (u *User) rowBytes() int64 { return codec.RowBytes(u.Record(codec.OpCreate)) }

// RowBytes is how many bytes the rows of the users come to at most.
func (t *Table) RowBytes() int64 { return codec.RowBytes(&codec.UsersRow{}) + t.Rules().bytes }

func userOf(r *codec.User) *User {
	u := &User{
		ID: r.ID, Name: string(r.Name), Limits: slices.Clone(r.Limits),
		Secret: protocol.UserSecret{
			Iterations: r.Iterations, Salt: slices.Clone(r.Salt), StoredKey: slices.Clone(r.StoredKey), ServerKey: slices.Clone(r.ServerKey),
		},
	}
	for _, x := range r.Rights {
		u.Rights = append(u.Rights, protocol.UserRight{Actions: x.Actions, Of: protocol.NamesOf(x.Of), Pattern: string(x.Pattern)})
	}
	return u
}

// Record is the record that makes u what it is, or deletes it.
func (u *User) Record(op codec.Op) *codec.User {
	r := &codec.User{
		Op: op, ID: u.ID, Name: []byte(u.Name), Limits: u.Limits,
		Iterations: u.Secret.Iterations, Salt: u.Secret.Salt, StoredKey: u.Secret.StoredKey, ServerKey: u.Secret.ServerKey,
	}
	for _, x := range u.Rights {
		r.Rights = append(r.Rights, codec.Right{Actions: x.Actions, Of: uint8(x.Of), Pattern: []byte(x.Pattern)})
	}
	return r
}

// Rows gives out what there is as rows of a snapshot, users by id. There are none before the first user.
func (r *Rules) Rows(emit func(kind codec.RowKind, row []byte) error) error {
	if r.nextID == 1 {
		return nil
	}
	if err := emit(codec.RowUsers, (&codec.UsersRow{NextUser: r.nextID}).Append(nil)); err != nil {
		return err
	}
	for _, id := range slices.Sorted(maps.Keys(r.byID)) {
		if err := emit(codec.RowUser, r.byID[id].Record(codec.OpCreate).Append(nil)); err != nil {
			return err
		}
	}
	return nil
}

// Load takes a row.
func (t *Table) Load(kind codec.RowKind, b []byte) error {
	rules := t.Rules() // nobody else reads them yet
	if kind == codec.RowUsers {
		var r codec.UsersRow
		err := r.Decode(b)
		rules.nextID = r.NextUser
		return err
	}
	var r codec.User
	if err := r.Decode(b); err != nil {
		return err
	}
	_, known := rules.WithID(r.ID)
	if _, taken := rules.Named(string(r.Name)); known || taken || r.ID == 0 || r.ID >= rules.nextID {
		return fmt.Errorf("user %d %q", r.ID, r.Name)
	}
	rules.add(userOf(&r))
	return nil
}

// Hash is the same for equal tables.
func (t *Table) Hash() uint64 {
	h := xxhash.New()
	_ = t.Rules().Rows(func(_ codec.RowKind, row []byte) error {
		_, err := h.Write(row)
		return err
	})
	return h.Sum64()
}
