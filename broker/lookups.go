package broker

import (
	"github.com/leasemq/leasemq/protocol"
)

// DefaultGroup returns the group in which a wait for a job of a topic looks if it names none. It returns "" if there
// is no such group, or if the user may not look at it. A follower answers from its own copy of the state.
func (e *Engine) DefaultGroup(topic, user string) string {
	e.node.Lock()
	defer e.node.Unlock()
	st := e.node.State
	slot, ok := st.Topics.Named(topic)
	if !ok {
		return ""
	}
	subs := e.node.SubsToWaitIn(st.Topics.At(slot).ID)
	if len(subs) != 1 {
		return ""
	}
	id := st.Leases.At(subs[0]).Group
	name := st.Sessions.GroupName(id)
	if g, _ := st.Sessions.GroupByID(id); g.Rules.Assigned || !e.mayLookAt(protocol.NamesOfGroups, name, user) {
		return ""
	}
	return name
}

// MayLook reports whether a user may read the messages of a topic.
func (e *Engine) MayLook(topic, user string) bool {
	return e.mayLookAt(protocol.NamesOfTopics, topic, user)
}

// mayLookAt reports whether a user may look at a topic or a group. It needs no lock.
func (e *Engine) mayLookAt(kind protocol.NamesOf, name, user string) bool {
	users := e.node.State.Users.Rules()
	u, known := users.Named(user)
	return users.Len() == 0 || known && u.May(protocol.MayLook, kind, name)
}
