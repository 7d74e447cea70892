package broker

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"net/netip"

	"github.com/leasemq/leasemq/access"
	"github.com/leasemq/leasemq/protocol"
)

// Who may do what. Without users everybody may do everything. With users each request needs a connection that is logged
// in, and
//
//   - if it is of a session (Opcode.OfSession), that the session is the user's own: admit;
//   - the right that its row in the table of requests names: allowed.
//
// Lists leave out what the user may not see (sees).

// right is what a user needs for a request. The zero value: nothing but a log-in.
type right struct {
	action uint8 // protocol.MaySend and so on
	of     protocol.NamesOf
	name   string // empty: all
}

func (r right) String() string {
	return protocol.UserRight{Actions: r.action, Of: r.of, Pattern: cmp.Or(r.name, "*")}.String()
}

// userOf is the user that the connection is logged in as; nil: there is none, or he was deleted.
func (c *connState) userOf(rules *access.Rules) *access.User {
	u, _ := rules.WithID(c.user)
	return u
}

// noUsersYet says why another machine can do nothing: Options.LocalWithoutUsers.
const noUsersYet = "the broker has no users yet, and serves its own machine only: make one there, by leasemq user add"

// admit decides whether a request may be looked at. It runs before anything of the request has an effect.
func (l *Loop) admit(c *connState, code protocol.Opcode, body []byte) (u *access.User, status protocol.Status, message string) {
	rules := l.e.users.Rules()
	if rules.Len() == 0 {
		if c.foreign {
			return nil, protocol.LoginRequired, noUsersYet
		}
		return nil, protocol.OK, ""
	}
	if u = c.userOf(rules); u == nil {
		return nil, protocol.LoginRequired, "the broker has users: log in"
	}
	if code.OfSession() && len(body) >= 8 {
		live, ok := l.e.sessions.Live(binary.LittleEndian.Uint64(body)) // the first field of all of them
		if ok && !mayUse(u, live.Owner(), live.GroupName()) {
			return u, protocol.NotAllowed, "the session is of another user"
		}
		// Who has lost the right to the group may still finish what the session holds.
		if ok && asksForWork(code) && !u.May(protocol.MayConsume, protocol.NamesOfGroups, live.GroupName()) {
			lacking := right{protocol.MayConsume, protocol.NamesOfGroups, live.GroupName()}
			return u, protocol.NotAllowed, fmt.Sprintf("user %s lacks the right %q", u.Name, lacking)
		}
	}
	return u, protocol.OK, ""
}

// asksForWork tells the requests by which a session gets messages.
func asksForWork(code protocol.Opcode) bool {
	return code == protocol.OpPop || code == protocol.OpPull || code == protocol.OpJoinTopic
}

// mayUse tells whether a user may use a session. One that began before there were users is for those who may consume in
// its group.
func mayUse(u *access.User, owner uint32, group string) bool {
	return owner == u.ID || owner == 0 && u.May(protocol.MayConsume, protocol.NamesOfGroups, group)
}

// allowed refuses a request that its user has no right to. It may not make what is missing without another right.
func (l *Loop) allowed(o *op) {
	needs := l.e.requests[o.code].needs
	if o.user == nil || needs == nil {
		return
	}
	needed := needs(o)
	if needed.action != 0 && !o.user.May(needed.action, needed.of, needed.name) {
		o.refuse(protocol.NotAllowed, 0, fmt.Sprintf("user %s lacks the right %q", o.user.Name, needed))
		return
	}
	o.create = o.create && o.user.May(protocol.MayManage, needed.of, needed.name)
}

// sees tells whether a list for a user (nil: there are no users) may have a topic or a group in it.
func sees(u *access.User, of protocol.NamesOf, name string) bool {
	return u == nil || u.May(protocol.MayLook, of, name)
}

// local tells whether a connection comes from this machine, or from this process.
func (c *connState) local() bool {
	addr, err := netip.ParseAddrPort(c.peer.Addr())
	return err != nil || addr.Addr().Unmap().IsLoopback()
}

// rights are what the requests need that are not of a session, by opcode. Those that are not here need none.
func rights() map[protocol.Opcode]func(*op) right {
	const (
		send, consume, look, manage = protocol.MaySend, protocol.MayConsume, protocol.MayLook, protocol.MayManage
		topic, group                = protocol.NamesOfTopics, protocol.NamesOfGroups
	)
	manageTopic := named(manage, topic, func(r *protocol.NameRequest) string { return r.Name })
	manageGroup := named(manage, group, func(r *protocol.NameRequest) string { return r.Name })
	manageRules := named(manage, group, func(r *protocol.GroupRequest) string { return r.Name })
	manageDead := named(manage, group, func(r *protocol.DeadRequest) string { return r.Group })
	manageAll := func(*op) right { return right{action: manage} }
	return map[protocol.Opcode]func(*op) right{
		protocol.OpSend:        func(o *op) right { return right{send, topic, o.sendRequest.Topic} },
		protocol.OpPop:         func(o *op) right { return right{consume, topic, o.popRequest.Topic} },
		protocol.OpJoinTopic:   named(consume, topic, func(r *protocol.JoinTopicRequest) string { return r.Topic }),
		protocol.OpPull:        named(consume, topic, func(r *protocol.PullRequest) string { return r.Topic }),
		protocol.OpQueryOffset: named(look, group, func(r *protocol.QueryOffsetRequest) string { return r.Group }),
		protocol.OpRegister:    named(consume, group, func(r *protocol.RegisterRequest) string { return r.Group }),

		protocol.OpRecall:      named(send, topic, func(r *protocol.RecallRequest) string { return r.Topic }),
		protocol.OpReschedule:  named(send, topic, func(r *protocol.RescheduleRequest) string { return r.Topic }),
		protocol.OpListDelayed: named(look, topic, func(r *protocol.ListDelayedRequest) string { return r.Topic }),
		protocol.OpPeek:        named(look, topic, func(r *protocol.PeekRequest) string { return r.Topic }),
		protocol.OpFindMessage: func(o *op) right {
			if r := o.asked.(*protocol.FindMessageRequest); r.Topic != "" {
				return right{look, topic, r.Topic}
			}
			return right{} // what is found is looked at: tellFound
		},
		protocol.OpCancel: func(o *op) right {
			r := o.asked.(*protocol.CancelRequest)
			if r.Group != "" {
				return right{manage, group, r.Group}
			}
			return right{manage, topic, r.Topic}
		},

		protocol.OpShowAttempts: named(look, group, func(r *protocol.ShowAttemptsRequest) string { return r.Group }),
		protocol.OpListDead:     named(look, group, func(r *protocol.ListDeadRequest) string { return r.Group }),
		protocol.OpListLeases:   named(look, group, func(r *protocol.ListLeasesRequest) string { return r.Group }),
		protocol.OpListSessions: named(look, group, func(r *protocol.ListSessionsRequest) string { return r.Group }),
		protocol.OpShowGroup:    named(look, group, func(r *protocol.NameRequest) string { return r.Name }),
		protocol.OpMeasureGroup: named(look, group, func(r *protocol.NameRequest) string { return r.Name }),
		protocol.OpRetryDead:    manageDead,
		protocol.OpDropDead:     manageDead,
		protocol.OpChangeLease:  named(manage, group, func(r *protocol.ChangeLeaseRequest) string { return r.Group }),
		protocol.OpFenceSession: named(manage, group, func(r *protocol.FenceSessionRequest) string { return r.Group }),

		protocol.OpCreateTopic: named(manage, topic, func(r *protocol.CreateTopicRequest) string { return r.Name }),
		protocol.OpUpdateTopic: named(manage, topic, func(r *protocol.UpdateTopicRequest) string { return r.Name }),
		protocol.OpPutTopic:    named(manage, topic, func(r *protocol.PutTopicRequest) string { return r.Name }),
		protocol.OpDeleteTopic: manageTopic,
		protocol.OpPurgeTopic:  manageTopic,
		protocol.OpCreateGroup: manageRules,
		protocol.OpUpdateGroup: manageRules,
		protocol.OpDeleteGroup: manageGroup,

		protocol.OpResetGroup: func(o *op) right {
			r := o.asked.(*protocol.ResetGroupRequest)
			return right{manageOrLook(r.DryRun), group, r.Group}
		},
		protocol.OpSetFilter: func(o *op) right {
			r := o.asked.(*protocol.SetFilterRequest)
			return right{manageOrLook(r.DryRun), group, r.Group}
		},
		protocol.OpSetKeyLimit: named(manage, group, func(r *protocol.SetKeyLimitRequest) string { return r.Group }),
		protocol.OpListKeys:    named(look, group, func(r *protocol.NameRequest) string { return r.Name }),

		protocol.OpListActions: func(*op) right { return right{action: look} },
		protocol.OpPutUser: func(o *op) right {
			if r := o.asked.(*protocol.PutUserRequest); !r.Create && !r.SetRights && len(r.Limits) == 0 && r.Name == o.user.Name {
				return right{} // everybody may change his own password
			}
			return right{action: manage}
		},
		protocol.OpDeleteUser: manageAll,
		protocol.OpListUsers:  manageAll,

		protocol.OpPrepareStop: manageAll,
		protocol.OpBeginBackup: manageAll,
		protocol.OpReadBackup:  manageAll,
		protocol.OpEndBackup:   manageAll,
	}
}

// manageOrLook is what a request needs that may only tell what it would do.
func manageOrLook(dryRun bool) uint8 {
	if dryRun {
		return protocol.MayLook
	}
	return protocol.MayManage
}

// named is for the requests that name a topic or a group.
func named[P any](action uint8, of protocol.NamesOf, name func(P) string) func(*op) right {
	return func(o *op) right { return right{action, of, name(o.asked.(P))} }
}
