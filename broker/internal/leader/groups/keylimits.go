package groups

import (
	"fmt"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/internal/state/bookings"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/protocol"
)

// maxKeyLimits is how many keys, across all groups, may have their own limits or a pause.
const maxKeyLimits = 100_000

// SetKeyLimit replaces or deletes the limits and the pause of one key.
func (gs *Groups) SetKeyLimit(o *request.Request, r *protocol.SetKeyLimitRequest) {
	g, ok := gs.Group(o, r.Group)
	if !ok || r.Delete && !gs.State.Leases.Keys.HasOwnLimit(g.ID, r.Key) { // nothing to delete
		return
	}
	rec := codec.KeyLimit{
		Op: codec.OpUpdate, Group: g.ID, Running: r.Running, PerSecond: r.PerSecond, Key: []byte(r.Key),
	}
	if r.Delete {
		rec.Op = codec.OpDelete
	}
	switch own := gs.State.Leases.Keys.OwnLimitOf(g.ID, r.Key); {
	case r.PeriodMs != 0 && o.Version < 2:
		o.Refuse(protocol.Invalid, 0, "the period of a key's rate needs version 2 of the protocol")
	case own.Budget.IsSet() && !r.Delete: // the request cannot name the budget, and its record would remove it
		own.Running, own.Starts, own.PeriodMs, own.PauseEndMs = r.Running, r.PerSecond, r.PeriodMs, 0
		if r.Running == 0 {
			own.PauseEndMs = protocol.PauseForever
		}
		o.Refused(gs.writeKeyLimit(&g, r.Key, new(own.Record(g.ID))))
	case r.PeriodMs == 0:
		o.Refused(gs.writeKeyLimit(&g, r.Key, &rec))
	default:
		o.Refused(gs.writeKeyLimit(&g, r.Key, &codec.KeyRate{PeriodMs: r.PeriodMs, KeyLimit: rec}))
	}
}

// ChangeLimits serves CHANGE_LIMITS.
func (gs *Groups) ChangeLimits(o *request.Request, r *protocol.ChangeLimitsRequest) {
	g, ok := gs.Group(o, r.Group)
	if !ok {
		return
	}
	if r.WholeGroup {
		if rules := (protocol.GroupRules{PauseMs: r.PauseMs}); r.PauseMs > gs.PauseLeft(&g.Rules.GroupRules) {
			gs.Update(o, &protocol.GroupRequest{Name: r.Group, Rules: rules})
		}
		return
	}
	if gs.Journal.Format() < codec.KeyOverridesFormat {
		o.Refuse(protocol.Unsupported, 0, "a key can have a budget, a timed pause, or a pause beside its limits, "+
			"only when all nodes of the cluster run version 0.13 or later: upgrade them")
		return
	}
	old := gs.State.Leases.Keys.OwnLimitOf(g.ID, r.Key)
	own := old
	if r.SetRunning {
		own.Running = r.Running
	}
	if r.SetRate {
		own.Starts, own.PeriodMs = r.Starts, r.PeriodMs
	}
	if r.SetBudget {
		own.Budget = bookings.Budget{Units: r.Budget, PeriodMs: r.BudgetPeriodMs}
	}
	switch r.PauseMs {
	case 0:
	case protocol.EndPause:
		own.PauseEndMs = 0
	case protocol.PauseForever:
		own.PauseEndMs = protocol.PauseForever
	default:
		own.PauseEndMs = max(own.PauseEndMs, uint64(gs.DelayNowMs())+min(r.PauseMs, maxPauseMs))
	}
	if own != old {
		o.Refused(gs.writeKeyLimit(&g, r.Key, new(own.Record(g.ID))))
	}
}

// writeKeyLimit appends a record that changes the limits or the pause of a key, or returns a refusal.
func (gs *Groups) writeKeyLimit(g *heartbeat.Group, key string, rec codec.StateRecord) error {
	keys := gs.State.Leases.Keys
	switch isNew := !keys.HasOwnLimit(g.ID, key); {
	case isNew && g.Rules.Assigned:
		return request.Refusal(protocol.GroupModeConflict, 0, "the group has assigned queues, which are read in "+
			"order, so it cannot limit keys: leasemq group pause stops all delivery")
	case isNew && keys.KeyLimits() >= maxKeyLimits:
		return request.Refusal(protocol.LimitExceeded, maxKeyLimits,
			fmt.Sprintf("%d keys have limits of their own or a pause", maxKeyLimits))
	}
	need := journal.Need{Bytes: node.SmallRecordBytes, Disk: journal.ForState, What: "the limits of a key"}
	if err := gs.Tx.Admit(need); err != nil {
		return err
	}
	hadKeyRules := keys.HasKeyRules(g.ID)
	gs.Tx.Append(rec)
	if !hadKeyRules {
		gs.leader.KeyRulesBegun(g.ID)
	}
	return nil
}

// keyPausesPerTick is how many timed pauses of keys one tick ends.
const keyPausesPerTick = 512

// EndKeyPauses resumes the keys whose timed pause has ended. That takes a record, so that all nodes drop the state of a
// key at the same place in the log.
func (gs *Groups) EndKeyPauses() {
	keys := gs.State.Leases.Keys
	if !keys.HasTimedPauses() {
		return
	}
	for _, rec := range keys.EndedPauses(uint64(gs.DelayNowMs()), keyPausesPerTick) {
		need := journal.Need{Bytes: node.SmallRecordBytes + len(rec.Key), Disk: journal.ForDrops, Extra: true}
		if !gs.TryWrite(need, func(tx *journal.Tx) { tx.Append(&rec) }) {
			return
		}
	}
}
