package heartbeat

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/container/slab"
)

// View is a frozen copy of the registry, from which another goroutine can write a snapshot.
type View struct {
	groups    *slab.Slab[group]
	sessions  *slab.Slab[session]
	endedHead uint32
	// NextGroup is the id of the next group, and LastSession is the id of the newest session.
	NextGroup   uint32
	LastSession uint64
}

// Freeze returns a copy-on-write view of the registry. The view stays valid and unchanged until Thaw.
func (r *Registry) Freeze() *View {
	return &View{
		groups: r.groups.Freeze(), sessions: r.sessions.Freeze(), endedHead: r.endedHead,
		NextGroup: r.nextGroup, LastSession: r.lastID,
	}
}

// Thaw releases the view that Freeze returned.
func (r *Registry) Thaw() {
	r.groups.Thaw()
	r.sessions.Thaw()
}

// SessionID returns the id of the session in slot.
func (v *View) SessionID(slot uint32) uint64 { return v.sessions.At(slot).id }

// Rows calls emit with each snapshot row: first the groups by id, then the ended sessions in the order in which they
// ended, then the live sessions by id, and finally the sessions' owners and the workers. It stops at emit's
// first error.
func (v *View) Rows(emit func(kind codec.RowKind, row []byte) error) error {
	var b []byte
	for _, i := range sortedSlots(v.groups, func(g *group) uint64 { return uint64(g.id) }) {
		b = v.groups.At(i).row(b[:0])
		if err := emit(codec.RowGroupRules, b); err != nil {
			return err
		}
		if g := v.groups.At(i); g.stated.n > 0 {
			if err := emit(codec.RowStatedRules, g.statedRow(b[:0])); err != nil {
				return err
			}
		}
	}
	for i := v.endedHead; i != 0; i = v.sessions.At(i).nextEnded {
		b = v.session(b[:0], i)
		if err := emit(codec.RowSession, b); err != nil {
			return err
		}
	}
	for _, i := range sortedSlots(v.sessions, func(s *session) uint64 { return s.id }) {
		if v.sessions.At(i).ended {
			continue
		}
		b = v.session(b[:0], i)
		if err := emit(codec.RowSession, b); err != nil {
			return err
		}
	}
	if err := v.ownerRows(emit); err != nil {
		return err
	}
	return v.workerRows(emit)
}

// ownerRows emits a row for each session that has an owner, in order of session id.
func (v *View) ownerRows(emit func(kind codec.RowKind, row []byte) error) error {
	var owned []codec.SessionOwner
	for i := uint32(1); i < v.sessions.End(); i++ {
		if s := v.sessions.At(i); v.sessions.Used(i) && s.owner != 0 {
			owned = append(owned, codec.SessionOwner{Session: s.id, User: s.owner})
		}
	}
	slices.SortFunc(owned, func(a, b codec.SessionOwner) int { return cmp.Compare(a.Session, b.Session) })
	var b []byte
	for i := range owned {
		b = owned[i].Append(b[:0])
		if err := emit(codec.RowSessionOwner, b); err != nil {
			return err
		}
	}
	return nil
}

func (g *group) row(b []byte) []byte {
	row := codec.GroupRulesRow{
		ID: g.id, Version: g.version, IdleMs: g.idleMs, Rules: storedRules(&g.rules.GroupRules, g.rules.InForce),
		Totals: g.rules.totals[:g.rules.nTotals], Name: g.name.b[:g.name.n],
	}
	return row.Append(b)
}

func (v *View) session(b []byte, i uint32) []byte {
	s := v.sessions.At(i)
	row := codec.SessionRow{
		ID: s.id, Group: v.groups.At(s.group).id, Ended: s.ended, Cause: s.cause, EndedMs: s.endedMs, Nonce: s.nonce,
		HeartbeatMs: s.heartbeatMs, TimeoutMs: s.timeoutMs,
		ConsumerID: s.consumer.b[:s.consumer.n], ClientInfo: s.info.b[:s.info.n],
	}
	return row.Append(b)
}

// sortedSlots returns the used slots of s, sorted by key.
func sortedSlots[T any](s *slab.Slab[T], key func(*T) uint64) []uint32 {
	list := make([]uint32, 0, s.Len())
	for i := uint32(1); i < s.End(); i++ {
		if s.Used(i) {
			list = append(list, i)
		}
	}
	slices.SortFunc(list, func(a, b uint32) int { return cmp.Compare(key(s.At(a)), key(s.At(b))) })
	return list
}

// LoadCounters is the first step in loading a snapshot into an empty registry.
func (r *Registry) LoadCounters(nextGroup uint32, lastSession uint64) {
	r.nextGroup, r.lastID = nextGroup, lastSession
}

// LoadGroup loads a group from a snapshot row of the old format, which predates GROUP_RULES records.
func (r *Registry) LoadGroup(row *codec.GroupRow) error {
	rules := oldRules(&row.Rules)
	return r.LoadGroupRules(&codec.GroupRulesRow{
		ID: row.ID, Version: row.Version, IdleMs: row.IdleMs, Rules: storedRules(&rules, 0), Name: row.Name,
	})
}

// LoadGroupRules loads a group from its snapshot row. It returns an error if the row is invalid or a duplicate.
func (r *Registry) LoadGroupRules(row *codec.GroupRulesRow) error {
	rules, inForce, err := readRules(row.Rules)
	if err != nil {
		return fmt.Errorf("group %q: %w", row.Name, err)
	}
	_, known := r.groupIDs[row.ID]
	_, taken := r.groupNames[string(row.Name)]
	if known || taken || row.ID == 0 || row.ID >= r.nextGroup || len(row.Totals) > maxTotals {
		return fmt.Errorf("group %d %q", row.ID, row.Name)
	}
	slot := r.groups.Alloc()
	g := r.groups.Mut(slot)
	*g = group{id: row.ID, version: row.Version, idleMs: row.IdleMs, name: newText(row.Name)}
	g.rules.set(rules, inForce)
	g.rules.nTotals = uint8(copy(g.rules.totals[:], row.Totals))
	r.linkGroup(slot)
	return nil
}

// LoadSession loads a session from its snapshot row. If the session is live, its last sign of life is set to the lease
// clock leaseMs. It returns an error if the row is invalid or a duplicate.
func (r *Registry) LoadSession(row *codec.SessionRow, leaseMs int64) error {
	group, known := r.groupIDs[row.Group]
	_, twice := r.slotOf(row.ID)
	if !known || twice || row.ID == 0 || row.ID > r.lastID {
		return fmt.Errorf("session %d of group %d", row.ID, row.Group)
	}
	if _, alive := r.consumers[consumerKey{row.Group, string(row.ConsumerID)}]; alive && !row.Ended {
		return fmt.Errorf("consumer %q of group %d has two live sessions", row.ConsumerID, row.Group)
	}
	i := r.sessions.Alloc()
	*r.sessions.Mut(i) = session{
		id: row.ID, group: group, ended: row.Ended, cause: row.Cause, endedMs: row.EndedMs, nonce: row.Nonce,
		heartbeatMs: row.HeartbeatMs, timeoutMs: row.TimeoutMs,
		consumer: newText(row.ConsumerID), info: newText(row.ClientInfo),
	}
	r.joinGroup(i)
	if row.Ended {
		r.rememberEnded(i)
		return nil
	}
	r.groups.Mut(group).live++
	r.linkSession(i, leaseMs)
	r.liveBySlot[i].SinceMs = -1
	return nil
}

// LoadOwner loads the owner of a session from its snapshot row. The session must have been loaded.
func (r *Registry) LoadOwner(row *codec.SessionOwner) error {
	if _, known := r.slotOf(row.Session); !known || row.User == 0 {
		return fmt.Errorf("user %d owns session %d", row.User, row.Session)
	}
	r.Owner(row)
	return nil
}
