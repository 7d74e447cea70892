package broker

import (
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/internal/state/dedup"
	"github.com/leasemq/leasemq/internal/system/unexported"
	"github.com/leasemq/leasemq/protocol"
)

func init() {
	unexported.LookupsOf = func(engine any) unexported.Lookups { return lookups{engine.(*Engine).node} }
}

// lookups implements unexported.Lookups.
type lookups struct{ node *node.Node }

func (l lookups) Format() uint32 {
	l.node.Lock()
	defer l.node.Unlock()
	return l.node.Journal.Format()
}

func (l lookups) KnowsUniqueKey(topic, key string) bool {
	l.node.Lock()
	defer l.node.Unlock()
	slot, ok := l.node.State.Topics.Named(topic)
	if !ok {
		return false
	}
	verdict, _ := l.node.State.Stored.CheckKey(l.node.State.Topics.At(slot).ID, dedup.Hash([]byte(key)), l.node.StampMs())
	return verdict == dedup.Duplicate
}

func (l lookups) DefaultGroup(topic, user string) string {
	l.node.Lock()
	defer l.node.Unlock()
	st := l.node.State
	slot, ok := st.Topics.Named(topic)
	if !ok {
		return ""
	}
	subs := l.node.SubsToWaitIn(st.Topics.At(slot).ID)
	if len(subs) != 1 {
		return ""
	}
	id := st.Leases.At(subs[0]).Group
	name := st.Sessions.GroupName(id)
	if g, _ := st.Sessions.GroupByID(id); g.Rules.Assigned || !l.mayLookAt(protocol.NamesOfGroups, name, user) {
		return ""
	}
	return name
}

func (l lookups) MayLook(topic, user string) bool {
	return l.mayLookAt(protocol.NamesOfTopics, topic, user)
}

// mayLookAt reports whether a user may look at a topic or a group. It needs no lock.
func (l lookups) mayLookAt(kind protocol.NamesOf, name, user string) bool {
	users := l.node.State.Users.Rules()
	u, known := users.Named(user)
	return users.Len() == 0 || known && u.May(protocol.MayLook, kind, name)
}
