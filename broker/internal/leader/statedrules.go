package leader

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/protocol"
)

// A worker states the rules that its code relies on, whenever it starts. The group applies each stated value at most
// once, so an operator's later change survives the next start, and two versions of a worker do not take turns.

// statable is a rule that a worker can apply to an existing group. No such change ends or deletes a job.
type statable struct {
	number  uint8
	isLimit bool // a lower value is stricter
	// value returns what is remembered of the stated rules. It is 0 if they do not have this rule.
	value func(stated *protocol.GroupRules) uint64
	// apply adds the rule to update, unless the current rules already satisfy it.
	apply func(update, stated, current *protocol.GroupRules)
}

var statables = []statable{
	// A task's timeout only ever raises this limit.
	newStatable("max-total", func(update, stated, current *protocol.GroupRules) {
		if current.MaxTotalMs != 0 && stated.MaxTotalMs > current.MaxTotalMs {
			update.MaxTotalMs = stated.MaxTotalMs
		}
	}),
	newStatable("ordered", func(update, _, current *protocol.GroupRules) {
		if !current.Ordered { // order is stricter than fairness, and excludes it
			update.Ordered, update.Unfair = true, current.Fair
		}
	}),
	newStatable("fair", func(update, _, current *protocol.GroupRules) { update.Fair = !current.Fair && !current.Ordered }),
	newStatable("on-dead", func(update, stated, current *protocol.GroupRules) {
		if stated.OnDead != current.OnDead {
			update.OnDead = stated.OnDead
		}
	}),
	lowerLimit("max-in-flight"),
	lowerLimit("max-per-key"),
	lowerRate("max-key-rate"),
	lowerRate("max-rate"),
}

func ruleWithFlag(flag string) *protocol.Rule {
	return &protocol.Rules[slices.IndexFunc(protocol.Rules, func(x protocol.Rule) bool { return x.Flag == flag })]
}

func newStatable(flag string, apply func(update, stated, current *protocol.GroupRules)) statable {
	rule := ruleWithFlag(flag)
	return statable{number: rule.Number, value: rule.Get, apply: apply}
}

// lowerLimit returns a rule that is applied if the group has no limit or a higher one.
func lowerLimit(flag string) statable {
	rule := ruleWithFlag(flag)
	return statable{rule.Number, true, rule.Get, func(update, stated, current *protocol.GroupRules) {
		if has := rule.Get(current); has == 0 || rule.Get(stated) < has {
			rule.Set(update, rule.Get(stated))
		}
	}}
}

// lowerRate returns a rate that is applied, with its period, if the group has no rate or a higher one.
func lowerRate(flag string) statable {
	rate := ruleWithFlag(flag)
	period := rate.Period()
	value := func(r *protocol.GroupRules) uint64 {
		if rate.Get(r) == 0 || flag == "max-key-rate" && !protocol.IsLongPeriod(r.KeyRatePerMs) {
			return rate.Get(r) // as format 14 has stored it
		}
		return rate.Get(r)<<32 | period.Get(r)
	}
	return statable{rate.Number, true, value, func(update, stated, current *protocol.GroupRules) {
		if rate.Get(current) == 0 || rate.Get(stated)*period.Get(current) < rate.Get(current)*period.Get(stated) {
			rate.Set(update, rate.Get(stated))
			period.Set(update, period.Get(stated))
		}
	}}
}

// newlyStated returns the stated values that a group has not seen before, and the update that they cause.
func newlyStated(stated, current protocol.GroupRules, seen []codec.Rule) (values []codec.Rule, update protocol.GroupRules) {
	stated.RatePerMs = cmp.Or(stated.RatePerMs, protocol.DefaultRatePerMs)
	stated.KeyRatePerMs = cmp.Or(stated.KeyRatePerMs, protocol.DefaultRatePerMs)
	stated = stated.Merge(protocol.GroupRules{}) // drops the values that remove a limit
	for _, x := range statables {
		value := x.value(&stated)
		if value == 0 || slices.ContainsFunc(seen, func(r codec.Rule) bool { return r.Number == x.number && r.Value == value }) {
			continue
		}
		against, before := current, update
		if x.isLimit && slices.Contains(seen, codec.Rule{Number: x.number, InForce: true, Value: x.value(&current)}) {
			against = protocol.GroupRules{} // a worker has set this limit, so its successor may correct it
		}
		x.apply(&update, &stated, &against)
		values = append(values, codec.Rule{Number: x.number, InForce: update != before, Value: value})
	}
	return values, update
}

// stateRules serves STATE_RULES. It is an action only if it changes the group's rules.
func (ad *admin) stateRules(o *request.Request, r *protocol.GroupRequest) {
	action := o.Action
	o.Action = nil
	g, ok := ad.Group(o, r.Name)
	if !ok || g.Rules.Assigned { // the worker's first pop reports that conflict
		return
	}
	seen := ad.State.Sessions.Stated(g.ID)
	values, update := newlyStated(r.Rules, g.Rules.GroupRules, seen)
	if len(values) == 0 || o.Refused(ad.Tx.Admit(node.NewState(node.SmallRecordBytes))) {
		return
	}
	if update != (protocol.GroupRules{}) {
		if o.Action = action; action != nil {
			action.Details = update.Flags() + " (stated by a worker)"
		}
		if right := (request.Right{Action: protocol.MayManage, Of: protocol.NamesOfGroups, Name: r.Name}); !right.HeldBy(o.User) {
			o.Refuse(protocol.NotAllowed, 0, fmt.Sprintf("the worker states a rule that its group lacks, and %s to apply it: "+
				"run leasemq group update %s %s", right.LackedBy(o.User), r.Name, update.Flags()))
			return
		}
		if ad.updateGroup(o, &protocol.GroupRequest{Name: r.Name, Rules: update}); o.Status != protocol.OK {
			return
		}
	}
	// After a crash between the two records, the next request finds the rules in force, and only remembers them.
	all := slices.Concat(seen, values)
	ad.Tx.Append(&codec.StatedRules{Group: g.ID, Rules: all[max(len(all)-heartbeat.MaxStated, 0):]})
}
