package main

import (
	"context"
	"slices"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/protocol"
)

// leaseRules are the flags of rules about leases and dead letters, which an assigned group does not have.
var leaseRules = []string{
	"invisible", "max-invisible", "max-renewals", "max-total", "back-off", "back-off-min", "back-off-max",
	"max-failures", "max-expiries", "max-session-losses", "max-in-flight", "dead-for", "on-dead", "on-stalled",
}

// warnOfRules warns about rules that the broker accepted but that will not have the expected effect. It fetches the
// group, because only the broker knows the rules that the command did not name. heartbeats is the value of
// --heartbeats, or nil.
func (a *app) warnOfRules(ctx context.Context, c *client.Client, group string, asked *client.GroupRules, flags ruleFlags, heartbeats *protocol.Profile) {
	g, err := c.ShowGroup(ctx, group)
	if err != nil { // the change has succeeded anyway
		return
	}
	if (asked.HeartbeatMs > 0 || asked.SessionTimeoutMs > 0) && g.Rules.FewHeartbeats() {
		a.note(
			"leasemq: the session timeout of %v is shorter than three heartbeat intervals of %v: a late heartbeat "+
				"can end the session of a healthy consumer",
			spelled(uint64(g.Rules.SessionTimeoutMs)), spelled(uint64(g.Rules.HeartbeatMs)))
	}
	if named := flags.rules(); heartbeats != nil && (named.HeartbeatMs == 0 && g.Rules.HeartbeatMs != heartbeats.Rules.HeartbeatMs ||
		named.SessionTimeoutMs == 0 && g.Rules.SessionTimeoutMs != heartbeats.Rules.SessionTimeoutMs) {
		a.note("leasemq: --heartbeats %s has no effect, since fewer than three heartbeats would fit into the session timeout: the interval is %v, and the timeout %v",
			heartbeats.Name, spelled(uint64(g.Rules.HeartbeatMs)), spelled(uint64(g.Rules.SessionTimeoutMs)))
	}
	for _, f := range flags {
		switch name := f.rule.Flag; {
		case f.typed == "":
		case g.Rules.Assigned && slices.Contains(leaseRules, name):
			a.note("leasemq: --%s has no effect while the group is assigned: it has no leases and no dead letters", name)
		case name == "from" && len(g.Cursors) > 0:
			a.note("leasemq: --from has no effect on the topics that the group already reads; use leasemq group reset")
		case name == "move-within" && !g.Rules.Assigned:
			a.note("leasemq: --move-within has no effect without --assigned")
		case name == "rate-per" && g.Rules.MaxRate == 0:
			a.note("leasemq: --rate-per has no effect without --max-rate")
		case name == "max-rate" && g.Rules.MaxRate != 0 && asked.RatePerMs == 0 && g.Rules.RatePerMs != 1000:
			a.note("leasemq: the rate is now %d per %s, because the group keeps its --rate-per", g.Rules.MaxRate,
				spelled(uint64(g.Rules.RatePerMs)))
		case name == "on-dead" && g.Rules.OnDead == client.OnDeadHold && !g.Rules.Ordered:
			a.note("leasemq: --on-dead hold has no effect without --ordered")
		}
	}
}
