package inspect

import (
	"fmt"

	"github.com/leasemq/leasemq/codec"
)

// names maps ids to names and owners. It learns them from the records that create the ids and from snapshot rows. Ids
// are never reused, so a deleted topic or group keeps its name.
type names struct {
	topics   map[uint32]string
	groups   map[uint32]string
	subs     map[uint32]subscription
	sessions map[uint64]uint32 // group of each live session, and of ended ones that the snapshot lists
}

type subscription struct{ group, topic uint32 }

func newNames() *names {
	return &names{map[uint32]string{}, map[uint32]string{}, map[uint32]subscription{}, map[uint64]uint32{}}
}

func named(names map[uint32]string, id uint32) string {
	if name, ok := names[id]; ok {
		return name
	}
	return fmt.Sprintf("#%d", id)
}

func (n *names) topic(id uint32) string { return named(n.topics, id) }
func (n *names) group(id uint32) string { return named(n.groups, id) }

// learn stores the names and owners that a record or a snapshot row defines.
func (n *names) learn(r row) {
	switch r := r.(type) {
	case *codec.Topic:
		if len(r.Name) > 0 {
			n.topics[r.ID] = string(r.Name)
		}
	case *codec.TopicRow:
		n.topics[r.ID] = string(r.Name)
	case *codec.Group:
		if len(r.Name) > 0 {
			n.groups[r.ID] = string(r.Name)
		}
	case *codec.GroupRow:
		n.groups[r.ID] = string(r.Name)
	case *codec.GroupRules:
		n.groups[r.ID] = string(r.Name)
	case *codec.GroupRulesRow:
		n.groups[r.ID] = string(r.Name)
	case *codec.Subscribe:
		n.subs[r.Sub] = subscription{r.Group, r.Topic}
	case *codec.SubscriptionRow:
		n.subs[r.Sub] = subscription{r.Group, r.Topic}
	case *codec.SessionStart:
		n.sessions[r.Session] = r.Group
	case *codec.SessionRow:
		n.sessions[r.ID] = r.Group
	}
}

// forget drops a session when its SESSION_END is read, because no later record can refer to it.
func (n *names) forget(r codec.StateRecord) {
	if end, ok := r.(*codec.SessionEnd); ok {
		delete(n.sessions, end.Session)
	}
}
