package state

import (
	"fmt"

	"github.com/cespare/xxhash/v2"
)

// sessionID returns the id of the session in a slot.
func (st *State) sessionID(slot uint32) uint64 { return st.Sessions.SessionAt(slot).ID }

// Hash holds one hash for each part of the state.
type Hash [8]uint64

// Hash returns a value that is the same for equal states. It reads the whole state.
func (st *State) Hash() Hash {
	h := Hash{st.Topics.hash(), st.Sessions.Hash(), st.Leases.Hash(st.sessionID), st.Stored.Hash(), st.Delayed.Hash()}
	if st.Clocks != nil {
		h[5] = xxhash.Sum64(st.Clocks.Append(nil))
	}
	if st.site != nil {
		h[5] ^= xxhash.Sum64(st.site.Append(nil))
	}
	if st.otherSites != nil {
		h[5] ^= xxhash.Sum64(st.otherSites.Append(nil))
	}
	if s := st.Shards(); s != nil {
		h[5] ^= xxhash.Sum64(s.row())
	}
	h[0] ^= st.Schedules.hash()
	h[1] ^= st.Sources.hash() ^ st.TaskGroups.hash()
	h[2] ^= st.Steps.StateHash()
	h[5] ^= uint64(st.Format()) ^ st.Backup.AtMs<<8
	h[6], h[7] = st.Users.Hash(), st.Assigned.Hash()
	return h
}

// Audit recomputes the counters and links of the whole state, and returns the first inconsistency.
func (st *State) Audit() error {
	if err := st.Topics.audit(); err != nil {
		return fmt.Errorf("topics: %w", err)
	}
	if err := st.Sessions.Audit(); err != nil {
		return fmt.Errorf("sessions: %w", err)
	}
	if err := st.Leases.Audit(); err != nil {
		return fmt.Errorf("leases: %w", err)
	}
	if err := st.Steps.Audit(); err != nil {
		return fmt.Errorf("steps: %w", err)
	}
	if err := st.Stored.Audit(); err != nil {
		return fmt.Errorf("stored sends: %w", err)
	}
	if err := st.Delayed.Audit(); err != nil {
		return fmt.Errorf("delayed messages: %w", err)
	}
	if err := st.auditBegins(); err != nil {
		return err
	}
	if err := st.Assigned.Audit(st.isLiveMember); err != nil {
		return fmt.Errorf("assigned queues: %w", err)
	}
	var held, leased uint64
	for _, id := range st.Sessions.LiveOf(0) {
		s, _ := st.Sessions.Session(id)
		held += uint64(st.Leases.Held(s.Slot))
	}
	for _, slot := range st.Leases.Subs.All() {
		leased += st.Leases.At(slot).Leased
	}
	if held != leased {
		return fmt.Errorf("there are %d leases, but live sessions hold %d", leased, held)
	}
	return nil
}

// auditBegins checks that every unfinished message is still stored: it is at or after the beginning of its queue, or it
// has a copy.
func (st *State) auditBegins() error {
	for _, slot := range st.Leases.Subs.All() {
		sub := st.Leases.At(slot)
		for i, q := range st.Topics.queueOf[st.Topics.SlotOf(sub.Topic)] {
			begin := st.Topics.Queue(q).Begin
			if next := st.Leases.Position(slot, uint16(i)).Next; next < begin {
				return fmt.Errorf("subscription %d queue %d: the cursor is at %d, but the queue begins at %d", sub.ID, i, next, begin)
			}
			var err error
			st.Leases.UnsettledBetween(slot, uint16(i), 0, begin, func(offset uint64) bool {
				if _, ok := st.Topics.CopyAt(q, offset); !ok {
					err = fmt.Errorf("subscription %d queue %d: unfinished offset %d has no copy, and the queue begins at %d", sub.ID, i, offset, begin)
				}
				return err == nil
			})
			if err != nil {
				return err
			}
		}
	}
	return nil
}
