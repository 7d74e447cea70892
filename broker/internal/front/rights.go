package front

import (
	"encoding/binary"

	"github.com/leasemq/leasemq/broker/internal/leader"
	"github.com/leasemq/leasemq/broker/internal/leader/schedules"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/internal/state/access"
	"github.com/leasemq/leasemq/protocol"
)

// A broker without users allows everything. With users, a request needs a logged-in connection. The session that it
// names must belong to the user (admit), and the user must have the right that the table in rights names (allowed).
//
// Lists omit what the user may not see (package query). revoke.go applies changes to work that has already begun.

// noUsersYet is the refusal for clients on other machines: see Options.LocalWithoutUsers.
const noUsersYet = "the broker has no users yet and serves only its own machine: run leasemq user add there"

// authenticate returns the user of a log-in, or refuses it. The user is nil if the broker has no users.
func (fr *Front) authenticate(id *identity) (u *access.User, status protocol.Status, message string) {
	rules := fr.State.Users.Rules()
	if rules.Len() == 0 {
		if id.foreign {
			return nil, protocol.LoginRequired, noUsersYet
		}
		return nil, protocol.OK, ""
	}
	if u = id.userOf(rules); u != nil {
		return u, protocol.OK, ""
	}
	if id.user != 0 {
		return nil, protocol.LoginRequired, "the user was deleted, or the password was reset: log in again"
	}
	return nil, protocol.LoginRequired, "the broker has users: log in"
}

// sessionNamedBy returns the session that a request belongs to, or 0. It is the first field of all such requests.
func sessionNamedBy(code protocol.Opcode, body []byte) uint64 {
	if code.OfSession() && len(body) >= 8 {
		return binary.LittleEndian.Uint64(body)
	}
	return 0
}

// hasProof reports whether a request comes from another site, so that its handler checks a proof in place of a login.
func hasProof(code protocol.Opcode) bool {
	return code == protocol.OpRetireSite || code == protocol.OpCompareSites
}

// admit checks the log-in and the ownership of the session, before the request has any effect.
func (l *Loop) admit(c *conn, code protocol.Opcode, session uint64) (*access.User, protocol.Status, protocol.ErrorBody) {
	if hasProof(code) {
		return nil, protocol.OK, protocol.ErrorBody{}
	}
	u, status, message := l.front.authenticate(&c.identity)
	if u == nil || session == 0 {
		return u, status, protocol.ErrorBody{Message: message}
	}
	if live, ok := l.front.State.Sessions.Live(session); ok {
		if !mayUse(u, live.Owner(), live.GroupName()) {
			return u, protocol.NotAllowed, protocol.ErrorBody{Message: "the session belongs to another user", Reason: protocol.ReasonNotGrantable}
		}
		// A user who has lost the right to the group may still settle the session's leases.
		needs := request.Right{Action: protocol.MayConsume, Of: protocol.NamesOfGroups, Name: live.GroupName()}
		if code.AsksForWork() && !needs.HeldBy(u) {
			return u, protocol.NotAllowed, protocol.ErrorBody{Message: needs.LackedBy(u)}
		}
	}
	return u, protocol.OK, protocol.ErrorBody{}
}

// mayUse reports whether a user may use a session. A session from before there were users is open to all who may
// consume in its group.
func mayUse(u *access.User, owner uint32, group string) bool {
	return owner == u.ID || owner == 0 && u.May(protocol.MayConsume, protocol.NamesOfGroups, group)
}

// allowed refuses a request if its user lacks the right. Creating a missing topic or group needs the right to manage
// it.
func (l *Loop) allowed(o *leader.Request) {
	needs := l.front.needs[o.Code]
	if o.User == nil || needs == nil {
		return
	}
	o.Needs = needs(o)
	if o.Require(o.Needs) && o.Create && !o.User.May(protocol.MayManage, o.Needs.Of, o.Needs.Name) {
		o.Create, o.CreateDenied = false, true
	}
}

// rights returns a function for each opcode that gives the right that a request needs. Other opcodes need none.
func rights() map[protocol.Opcode]func(*leader.Request) request.Right {
	const (
		send, consume, look, manage = protocol.MaySend, protocol.MayConsume, protocol.MayLook, protocol.MayManage
		topic, group                = protocol.NamesOfTopics, protocol.NamesOfGroups
	)
	manageTopic := named(manage, topic, func(r *protocol.NameRequest) string { return r.Name })
	manageGroup := named(manage, group, func(r *protocol.NameRequest) string { return r.Name })
	manageRules := named(manage, group, func(r *protocol.GroupRequest) string { return r.Name })
	manageDead := named(manage, group, func(r *protocol.DeadRequest) string { return r.Group })
	manageAll := func(*leader.Request) request.Right { return request.Right{Action: manage} }
	follow := func(*leader.Request) request.Right { return request.Right{Action: protocol.MayFollow} }
	return map[protocol.Opcode]func(*leader.Request) request.Right{
		protocol.OpSend:        named(send, topic, func(r *protocol.SendRequest) string { return r.Topic }),
		protocol.OpPop:         named(consume, topic, func(r *protocol.PopRequest) string { return r.Topic }),
		protocol.OpJoinTopic:   named(consume, topic, func(r *protocol.JoinTopicRequest) string { return r.Topic }),
		protocol.OpPull:        named(consume, topic, func(r *protocol.PullRequest) string { return r.Topic }),
		protocol.OpQueryOffset: named(look, group, func(r *protocol.QueryOffsetRequest) string { return r.Group }),
		protocol.OpRegister:    named(consume, group, func(r *protocol.RegisterRequest) string { return r.Group }),

		protocol.OpRecall: func(o *leader.Request) request.Right {
			name := o.Args.(*protocol.RecallRequest).Topic
			if needs := request.CancelInTopic(name); needs.HeldBy(o.User) {
				return needs
			}
			return request.Right{Action: send, Of: topic, Name: name}
		},
		protocol.OpShowKeyQueues: named(send, topic, func(r *protocol.NameRequest) string { return r.Name }),
		protocol.OpReschedule:    named(send, topic, func(r *protocol.RescheduleRequest) string { return r.Topic }),
		protocol.OpListDelayed:   named(look, topic, func(r *protocol.ListDelayedRequest) string { return r.Topic }),
		protocol.OpFindDelayed:   named(look, topic, func(r *protocol.FindDelayedRequest) string { return r.Page.Topic }),
		protocol.OpPeekDelayed:   named(look, topic, func(r *protocol.PeekDelayedRequest) string { return r.Topic }),
		protocol.OpPeek:          named(look, topic, func(r *protocol.PeekRequest) string { return r.Topic }),
		protocol.OpFindMessage: func(o *leader.Request) request.Right {
			if r := o.Args.(*protocol.FindMessageRequest); r.Topic != "" {
				return request.Right{Action: look, Of: topic, Name: r.Topic}
			}
			return request.Right{} // the query checks the right to the topic that it finds
		},
		protocol.OpWait: func(o *leader.Request) request.Right {
			if r := o.Args.(*protocol.WaitRequest); r.Topic != "" {
				return request.Right{Action: look, Of: topic, Name: r.Topic}
			}
			return request.Right{} // package waits checks the topic that it finds, and always the group
		},
		protocol.OpCancel: rightToCancel,
		protocol.OpSignal: func(o *leader.Request) request.Right {
			r := o.Args.(*protocol.SignalRequest)
			if r.Topic == "" && o.User.MaySome(protocol.MaySignal, topic) {
				return request.Right{} // the handler checks the topic that it finds
			}
			return request.SignalInTopic(r.Topic)
		},
		// The handlers also check the topic of the job, and those of its children.
		protocol.OpListSteps: named(look, group, func(r *protocol.ListStepsRequest) string { return r.Group }),

		protocol.OpListRunning:  named(look, group, func(r *protocol.ListRunningRequest) string { return r.Group }),
		protocol.OpShowAttempts: named(look, group, func(r *protocol.ShowAttemptsRequest) string { return r.Group }),
		protocol.OpListDead:     named(look, group, func(r *protocol.ListDeadRequest) string { return r.Group }),
		protocol.OpListLeases:   named(look, group, func(r *protocol.ListLeasesRequest) string { return r.Group }),
		protocol.OpListSessions: named(look, group, func(r *protocol.ListSessionsRequest) string { return r.Group }),
		protocol.OpShowRules:    named(look, group, func(r *protocol.NameRequest) string { return r.Name }),
		protocol.OpShowGroup:    named(look, group, func(r *protocol.NameRequest) string { return r.Name }),
		protocol.OpMeasureGroup: named(look, group, func(r *protocol.NameRequest) string { return r.Name }),
		protocol.OpShowDemand:   named(look, group, func(r *protocol.NameRequest) string { return r.Name }),
		protocol.OpDeclareTasks: func(o *leader.Request) request.Right {
			return request.Right{Action: consume, Of: topic, Name: o.DeclaredTopic()}
		},
		protocol.OpListTasks: func(o *leader.Request) request.Right {
			if r := o.Args.(*protocol.ListTasksRequest); r.Group != "" {
				return request.Right{Action: look, Of: group, Name: r.Group}
			}
			return request.Right{} // the list omits the groups that the user may not look at
		},
		protocol.OpResumeJob:    named(manage, group, func(r *protocol.ResumeJobRequest) string { return r.Group }),
		protocol.OpRetryDead:    manageDead,
		protocol.OpDropDead:     manageDead,
		protocol.OpListOpen:     named(look, group, func(r *protocol.ListOpenRequest) string { return r.Page.Group }),
		protocol.OpChangeOpen:   named(manage, group, func(r *protocol.ChangeOpenRequest) string { return r.Messages.Group }),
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
		// The handler also checks the right to manage the group, if it changes a rule.
		protocol.OpStateRules: named(consume, group, func(r *protocol.GroupRequest) string { return r.Name }),

		protocol.OpPutRules:    named(manage, group, func(r *protocol.PutRulesRequest) string { return r.Name }),
		protocol.OpKeepFilter:  named(manage, group, func(r *protocol.KeepFilterRequest) string { return r.Group }),
		protocol.OpShowSources: named(look, group, func(r *protocol.NameRequest) string { return r.Name }),
		// The handler checks the further rights on which it depends what a declaration changes.
		protocol.OpDeclare: func(o *leader.Request) request.Right {
			return request.Right{Action: consume, Of: group, Name: o.DeclaredGroup()}
		},
		protocol.OpHandBack: func(o *leader.Request) request.Right {
			switch r := o.Args.(*protocol.HandBackRequest); r.Subject {
			case protocol.SubjectSchedule:
				return request.Right{} // the handler checks the schedule's topic
			case protocol.SubjectUniqueRule:
				return request.Right{Action: manage, Of: topic, Name: r.Topic}
			default:
				return request.Right{Action: manage, Of: group, Name: r.Group}
			}
		},

		protocol.OpPutUniqueRules:  named(manage, topic, func(r *protocol.PutUniqueRulesRequest) string { return r.Topic }),
		protocol.OpListUniqueRules: named(look, topic, func(r *protocol.NameRequest) string { return r.Name }),

		protocol.OpResetGroup: func(o *leader.Request) request.Right {
			r := o.Args.(*protocol.ResetGroupRequest)
			return request.Right{Action: manageOrLook(r.DryRun), Of: group, Name: r.Group}
		},
		protocol.OpChangeLimits: func(o *leader.Request) request.Right {
			r := o.Args.(*protocol.ChangeLimitsRequest)
			if r.IsOnlyTimedPause() && r.PauseMs <= protocol.MaxConsumerPauseMs {
				return request.Right{Action: consume, Of: group, Name: r.Group}
			}
			return request.Right{Action: manage, Of: group, Name: r.Group}
		},
		protocol.OpSetFilter: func(o *leader.Request) request.Right {
			r := o.Args.(*protocol.SetFilterRequest)
			return request.Right{Action: manageOrLook(r.DryRun), Of: group, Name: r.Group}
		},
		protocol.OpCorrectBooking:  named(consume, group, func(r *protocol.CorrectBookingRequest) string { return r.Group }),
		protocol.OpSetKeyLimit:     named(manage, group, func(r *protocol.SetKeyLimitRequest) string { return r.Group }),
		protocol.OpSubscribe:       named(manage, group, func(r *protocol.SubscribeRequest) string { return r.Group }),
		protocol.OpNoteBroadcast:   named(consume, topic, func(r *protocol.NameRequest) string { return r.Name }),
		protocol.OpListWaiting:     named(look, group, func(r *protocol.ListWaitingRequest) string { return r.Page.Group }),
		protocol.OpListBlockedKeys: named(look, group, func(r *protocol.ListBlockedKeysRequest) string { return r.Group }),
		protocol.OpListKeys:        named(look, group, func(r *protocol.NameRequest) string { return r.Name }),

		// The handlers also check the topic of a schedule that exists.
		protocol.OpPutSchedule: named(manage, topic, func(r *schedules.Put) string { return r.Topic }),
		protocol.OpListSchedules: func(o *leader.Request) request.Right {
			if r := o.Args.(*protocol.ListSchedulesRequest); r.Topic != "" {
				return request.Right{Action: look, Of: topic, Name: r.Topic}
			}
			return request.Right{}
		},

		protocol.OpShowTimeline: func(o *leader.Request) (needs request.Right) {
			for _, name := range o.Args.(*protocol.ShowTimelineRequest).Groups {
				if needs = (request.Right{Action: look, Of: group, Name: name}); !needs.HeldBy(o.User) {
					break
				}
			}
			return needs
		},

		protocol.OpListActions: func(*leader.Request) request.Right { return request.Right{Action: look} },
		protocol.OpPutUser: func(o *leader.Request) request.Right {
			if r := o.Args.(*protocol.PutUserRequest); !r.Create && !r.SetRights && len(r.Limits) == 0 && r.Name == o.User.Name {
				return request.Right{} // users may change their own password
			}
			return request.Right{Action: manage}
		},
		protocol.OpDeleteUser: manageAll,
		protocol.OpListUsers:  manageAll,

		protocol.OpPrepareStop: manageAll,
		protocol.OpMove:        manageAll,
		protocol.OpForgetSite:  manageAll,

		protocol.OpBeginBackup: follow,
		protocol.OpReadBackup:  follow,
		protocol.OpEndBackup:   follow,
		protocol.OpFollowLog:   follow,
		protocol.OpReadLog:     follow,

		protocol.OpChangeCluster: manageAll,
		protocol.OpSetShards:     manageAll,
	}
}

// rightToCancel returns the right that a CANCEL needs. The right to cancel in a topic also covers a single group, if the
// user may know that the group exists.
func rightToCancel(o *leader.Request) request.Right {
	r := o.Args.(*protocol.CancelRequest)
	inTopic := request.CancelInTopic(r.Topic)
	if r.Topic == "" && o.User.MaySome(protocol.MayCancel, protocol.NamesOfTopics) {
		inTopic = request.Right{} // the handler checks the topic that it finds
	}
	inGroup := request.CancelInGroup(r.Group)
	if r.Group == "" || !inGroup.HeldBy(o.User) && inTopic.HeldBy(o.User) && request.MaySee(o.User, inGroup.Of, r.Group) {
		return inTopic
	}
	return inGroup
}

// manageOrLook returns the action that a request needs: a dry run only looks.
func manageOrLook(dryRun bool) uint8 {
	if dryRun {
		return protocol.MayLook
	}
	return protocol.MayManage
}

// named returns a function that gives the right to the topic or group that a request names.
func named[P any](action uint8, of protocol.NamesOf, name func(P) string) func(*leader.Request) request.Right {
	return func(o *leader.Request) request.Right {
		return request.Right{Action: action, Of: of, Name: name(o.Args.(P))}
	}
}
