package leader

import (
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// This file passes the changes of packages topics, groups, users and cancel on to the other parts of the leader.

// topicsEnv implements topics.Leader.
type topicsEnv struct{ ld *Leader }

func (e topicsEnv) QueuesAdded(topic uint32) {
	for _, n := range e.ld.State.Assigned.OfTopic(topic) {
		e.ld.shares.MarkUneven(n)
	}
}

func (e topicsEnv) CreatedByUse(o *request.Request, topic string) {
	e.ld.noteFirstUse(o, "topic create", topic, "")
}

func (e topicsEnv) PrepareUniqueUntil(r *protocol.PutTopicRequest) error {
	return e.ld.sender.PrepareUniqueUntil(r)
}

func (e topicsEnv) NoteStatedTime(topic string, forMs uint32, isNew bool) {
	e.ld.sender.NoteStatedTime(topic, forMs, isNew)
}

// groupsEnv implements groups.Leader.
type groupsEnv struct{ ld *Leader }

func (e groupsEnv) RulesWritten(id uint32, op codec.Op, old, rules *protocol.GroupRules, hadKeyRules bool) {
	e.ld.subs.awaitRules(id)
	if !hadKeyRules || rules.Fair && !old.Fair { // a fair group also counts the leases of messages without a key
		e.KeyRulesBegun(id)
	}
	if op == codec.OpUpdate && rules.Ordered && !old.Ordered {
		e.ld.late.Rescan()
	}
	e.ld.subs.notePause(id)
}

func (e groupsEnv) RulesReplaced(id uint32, old, rules *protocol.GroupRules) {
	e.ld.stalls.RulesChanged(id, old, rules)
	for _, slot := range e.ld.State.Leases.Subs.OfGroup(id) { // a cap may have been raised
		e.ld.subs.markAllActive(slot)
	}
}

func (e groupsEnv) KeyRulesBegun(id uint32) {
	e.ld.keys.FindUnkeyed(id)
	e.ld.keys.LearnKeys(id)
}

// usersEnv implements users.Leader.
type usersEnv struct{ ld *Leader }

func (e usersEnv) PasswordSet(by request.Client, user uint32) { e.ld.front.PasswordSet(by, user) }
func (e usersEnv) Changed(user uint32)                        { e.ld.admin.userChanged(user) }
func (e usersEnv) RightsChanged()                             { e.ld.shares.RevokeAll() }

func (e usersEnv) Deleted(user uint32) {
	e.ld.front.UserDeleted(user)
	e.ld.sessions.endSessionsOf(user)
}

// cancelEnv implements cancel.Leader.
type cancelEnv struct{ ld *Leader }

func (e cancelEnv) FlushCopies(subs func() []uint32) { e.ld.copier.Flush(subs) }
func (e cancelEnv) ServePops()                       { e.ld.serveWaitingPops() }

func (e cancelEnv) CancelIn(slot uint32, messages []codec.HeldMessage, topic string) {
	e.ld.admin.cancelIn(slot, messages, topic)
}
