package leader

import (
	"strings"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/protocol"
)

// A group that "leasemq pop" creates often serves a single look at a topic, and must not keep the log forever. It has
// the hold protocol.HoldOfPop until a worker joins it.

// popClientInfo begins the client info of that command's sessions.
const popClientInfo = "leasemq pop "

// rulesAtFirstUse returns the rules of a group that a registration creates.
func rulesAtFirstUse(r *protocol.RegisterRequest) (rules protocol.GroupRules) {
	if strings.HasPrefix(r.ClientInfo, popClientInfo) {
		rules.HoldMs = protocol.HoldOfPop
	}
	return rules
}

// endHoldOfPop removes the hold that pop has given the group g, if a worker is registering.
func (ad *admin) endHoldOfPop(g *heartbeat.Group, r *protocol.RegisterRequest) {
	if rules := g.Rules.GroupRules; rules.HoldMs == protocol.HoldOfPop && !strings.HasPrefix(r.ClientInfo, popClientInfo) {
		rules.HoldMs = protocol.HoldForever
		ad.writeRules(codec.OpUpdate, g.ID, r.Group, g.Rules.GroupRules, rules, g.Rules.InForce)
	}
}
