// Package access holds the broker's users: who may log in, what each user may do with which topics and groups, and each
// user's limits.
//
// Only USER records change the users. User names are unique, and user ids are never reused.
//
// The caller must hold the journal lock to change a Table. Rules and Users are immutable: each change publishes a new
// Rules value, so requests can be authorized without any lock.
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

// covers reports whether the right r permits an action on some topics or groups. The right to manage implies all other
// actions, and the right to consume implies looking.
func covers(r *protocol.UserRight, action uint8, of protocol.NamesOf) bool {
	actions := r.Actions
	if actions&protocol.MayManage != 0 {
		actions |= protocol.MaySend | protocol.MayConsume | protocol.MayCancel | protocol.MaySignal | protocol.MayFollow
	}
	if actions&protocol.MayConsume != 0 {
		actions |= protocol.MayLook
	}
	return actions&action != 0 && (r.Of == protocol.NamesOfAll || r.Of == of)
}

// allows reports whether the right r permits an action on the topic or group with this name.
func allows(r *protocol.UserRight, action uint8, of protocol.NamesOf, name string) bool {
	if !covers(r, action, of) {
		return false
	}
	if r.Pattern == "*" {
		return true
	}
	matches, _ := path.Match(r.Pattern, name) // patterns are validated before they are stored
	return matches && name != ""
}

// User is one user account. It is immutable; an update replaces it.
type User struct {
	ID     uint32
	Name   string
	Secret protocol.UserSecret
	Limits []codec.Rule // sorted by number; see protocol.UserLimitTypes
	Rights []protocol.UserRight
}

// May reports whether u may perform an action on the topic or group with this name. An empty name asks for all topics
// or all groups, which only the pattern "*" permits.
func (u *User) May(action uint8, of protocol.NamesOf, name string) bool {
	for i := range u.Rights {
		if allows(&u.Rights[i], action, of, name) {
			return true
		}
	}
	return false
}

// MaySome reports whether u may perform an action on the topics or groups of any pattern.
func (u *User) MaySome(action uint8, of protocol.NamesOf) bool {
	return slices.ContainsFunc(u.Rights, func(r protocol.UserRight) bool { return covers(&r, action, of) })
}

// Limit returns the value of u's limit with this number, or 0 if u has no such limit.
func (u *User) Limit(number uint8) uint64 {
	for i := range u.Limits {
		if x := &u.Limits[i]; x.Number == number && x.InForce {
			return x.Value
		}
	}
	return 0
}

// LimitText formats one of u's limits as the command line accepts it, for example "requests=1000".
func (u *User) LimitText(number uint8) string {
	return protocol.UserLimit{Number: number, Value: u.Limit(number)}.String()
}

// WithLimits returns the limits that u would have after change, without modifying u. A value of 0 removes a limit.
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

// Administers reports whether u may do everything, including the administration of users.
func (u *User) Administers() bool {
	return u.May(protocol.MayManage, protocol.NamesOfAll, "")
}

// Rules is an immutable set of all users at one moment. It may be read without a lock.
type Rules struct {
	byName   map[string]*User
	byID     map[uint32]*User
	nextID   uint32
	rowBytes int64 // size of the snapshot rows of all users
}

// Named returns the user with a name, if there is one.
func (r *Rules) Named(name string) (*User, bool) {
	u, ok := r.byName[name]
	return u, ok
}

// WithID returns the user with an id, if there is one.
func (r *Rules) WithID(id uint32) (*User, bool) {
	u, ok := r.byID[id]
	return u, ok
}

// Users returns all users, sorted by name.
func (r *Rules) Users() []*User {
	return slices.SortedFunc(maps.Values(r.byID), func(a, b *User) int { return cmp.Compare(a.Name, b.Name) })
}

// Len returns the number of users. If it is 0, clients do not need to log in.
func (r *Rules) Len() int { return len(r.byID) }

// Table holds the current Rules, and replaces them when it applies a USER record.
type Table struct {
	rules atomic.Pointer[Rules]

	// OnViolation, if not nil, is called when the precondition of a record does not hold. The record is ignored.
	OnViolation func(what string)
	violations  uint64
}

// New returns a table without users.
func New() *Table {
	t := new(Table)
	t.rules.Store(&Rules{nextID: 1})
	return t
}

// Rules returns the current users. It may be called without the journal lock.
func (t *Table) Rules() *Rules { return t.rules.Load() }

// NextID returns the id that the next new user must get.
func (t *Table) NextID() uint32 { return t.Rules().nextID }

// Violations returns the number of records whose precondition did not hold.
func (t *Table) Violations() uint64 { return t.violations }

func (t *Table) violate(format string, args ...any) {
	t.violations++
	if t.OnViolation != nil {
		t.OnViolation(fmt.Sprintf(format, args...))
	}
}

// Apply applies a USER record, which creates, updates or deletes one user.
func (t *Table) Apply(r *codec.User) {
	current := t.Rules()
	old, known := current.WithID(r.ID)
	_, taken := current.Named(string(r.Name))
	next := &Rules{maps.Clone(current.byName), maps.Clone(current.byID), current.nextID, current.rowBytes}
	switch {
	case r.Op == codec.OpCreate && !known && !taken && r.ID == current.nextID:
		next.nextID++
	case (r.Op == codec.OpUpdate || r.Op == codec.OpDelete) && known && old.Name == string(r.Name):
	default:
		t.violate("operation %d on user %d (%q) does not match the existing users", r.Op, r.ID, r.Name)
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
	r.rowBytes += u.rowBytes()
}

func (r *Rules) remove(u *User) {
	delete(r.byName, u.Name)
	delete(r.byID, u.ID)
	r.rowBytes -= u.rowBytes()
}

func (u *User) rowBytes() int64 { return codec.RowBytes(u.Record(codec.OpCreate)) }

// RowBytes returns an upper bound of the size of the table's snapshot rows.
func (t *Table) RowBytes() int64 { return codec.RowBytes(&codec.UsersRow{}) + t.Rules().rowBytes }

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

// Record returns the USER record with the operation op and the contents of u.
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

// Rows calls emit with the snapshot rows of r: the next user id, and then each user in id order. It emits nothing if no
// user was ever created, and returns the first error from emit.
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

// Load adds one snapshot row to the table. It changes the current Rules in place, so it must be called before any other
// goroutine uses the table.
func (t *Table) Load(kind codec.RowKind, b []byte) error {
	rules := t.Rules()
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
		return fmt.Errorf("user %d (%q) is a duplicate or has an invalid id", r.ID, r.Name)
	}
	rules.add(userOf(&r))
	return nil
}

// Hash returns a hash that is equal for equal tables.
func (t *Table) Hash() uint64 {
	h := xxhash.New()
	_ = t.Rules().Rows(func(_ codec.RowKind, row []byte) error {
		_, err := h.Write(row)
		return err
	})
	return h.Sum64()
}
