// Package query answers the requests and calls that only read: peeks, searches, lists and metrics. It sees a node
// through node.Reader, so it cannot append a record.
//
// A handler runs under the journal lock and copies what it needs. Whatever reads the log runs afterwards on a worker.
package query

import (
	"github.com/leasemq/leasemq/broker/internal/holdup"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/broker/internal/tasks"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/state/assign"
	"github.com/leasemq/leasemq/internal/storage/retention"
	"github.com/leasemq/leasemq/protocol"
)

// Queries answers the queries of one node.
type Queries struct {
	*node.Reader
	// Members lists the nodes of the cluster; it is nil for a single broker.
	Members func() protocol.ListMembersAnswer
	// Sampler keeps the history that SHOW_TIMELINE answers with.
	Sampler Sampler

	leader       Leader                     // guarded by the journal lock
	frontStats   func(func(string, uint64)) // runs under the journal lock
	networkStats func() []protocol.Stat     // runs without it; may be nil
	waited       knownWaiting
	censuses     map[uint32]*census // the recent ones, by group; only the census worker uses them
}

// Leader provides what only a leader knows. Its methods are called under the journal lock.
type Leader interface {
	// Progress returns the holder's last report on a leased message, and its age; an age of 0 means that there is none.
	Progress(session, token uint64, queue uint16, offset uint64, nowMs int64) (text string, agoMs uint64)
	// EndIfLate makes a message a dead letter where it has missed its start deadline, and returns those subscriptions.
	// It takes the lock.
	EndIfLate(m state.MessageName) (late []uint32)
	// SessionWork returns how many messages a session has acked, and since when it is stalled, if it is.
	SessionWork(slot uint32) (acked uint64, sinceMs int64, stalled bool)
	// MoveLeftMs returns how long the owner of an assigned queue may keep it; 0 means that it is not to move.
	MoveLeftMs(n assign.Name, queue uint16) uint32
	// RulesOfWorkers returns the values that the running workers of a group would give the operator's rules.
	RulesOfWorkers(group uint32) []protocol.RuleValue
	// Kept returns which group keeps old log from being deleted, or nil.
	Kept() *retention.KeptLog
	// AddFacts adds the leader's part to the facts of the subscription in a slot.
	AddFacts(facts *holdup.Subscription, slot uint32, nowMs int64)
	// AppendUnwantedTags appends the tags whose jobs wait for a worker that has them, of one group or, with 0, of all.
	AppendUnwantedTags(list []tasks.Unwanted, group uint32) []tasks.Unwanted
	// AddStats adds the leader's metrics.
	AddStats(add func(name string, value uint64))
}

// standby is the Leader of a node that does not lead.
type standby struct{}

func (standby) Progress(uint64, uint64, uint16, uint64, int64) (string, uint64)  { return "", 0 }
func (standby) EndIfLate(state.MessageName) []uint32                             { return nil }
func (standby) SessionWork(uint32) (uint64, int64, bool)                         { return 0, 0, false }
func (standby) MoveLeftMs(assign.Name, uint16) uint32                            { return 0 }
func (standby) RulesOfWorkers(uint32) []protocol.RuleValue                       { return nil }
func (standby) Kept() *retention.KeptLog                                         { return nil }
func (standby) AddFacts(*holdup.Subscription, uint32, int64)                     {}
func (standby) AppendUnwantedTags(l []tasks.Unwanted, _ uint32) []tasks.Unwanted { return l }
func (standby) AddStats(func(string, uint64))                                    {}

// New returns the queries of a node. frontStats and networkStats contribute to STATS.
func New(r *node.Reader, frontStats func(add func(string, uint64)), networkStats func() []protocol.Stat) *Queries {
	qs := &Queries{Reader: r, leader: standby{}, frontStats: frontStats, networkStats: networkStats}
	qs.Sampler.qs = qs
	return qs
}

// SetLeader makes the answers include what the leader knows. The caller holds the journal lock.
func (qs *Queries) SetLeader(l Leader) { qs.leader = l }

// Handlers returns the handler of each opcode that is a query.
func (qs *Queries) Handlers() map[protocol.Opcode]request.Handler {
	alone := request.Alone
	return map[protocol.Opcode]request.Handler{
		protocol.OpPeek:            request.Handle(qs.peek),
		protocol.OpFindMessage:     request.Handle(qs.findMessage),
		protocol.OpShowAttempts:    request.Handle(qs.showAttempts),
		protocol.OpListDelayed:     request.Handle(qs.listDelayed),
		protocol.OpFindDelayed:     request.Handle(qs.findDelayed),
		protocol.OpPeekDelayed:     request.Handle(qs.peekDelayed),
		protocol.OpListKeys:        request.Handle(qs.listKeys),
		protocol.OpListBlockedKeys: request.Handle(qs.listBlockedKeys),
		protocol.OpListActions:     request.Handle(qs.listActions),
		protocol.OpQueryOffset:     alone(request.Handle(qs.queryOffset)),
		protocol.OpListLeases:      alone(request.Handle(qs.listLeases)),
		protocol.OpListSessions:    alone(request.Handle(qs.listSessions)),
		protocol.OpListSchedules:   alone(request.Handle(qs.listSchedules)),
		protocol.OpListDead:        alone(request.Handle(qs.listDead)),
		protocol.OpListOpen:        alone(request.Handle(qs.listOpen)),
		protocol.OpListWaiting:     alone(request.Handle(qs.listWaiting)),
		protocol.OpShowGroup:       alone(request.Handle(qs.showGroup)),
		protocol.OpListBacklog:     alone(request.Handle(qs.listBacklog)),
		protocol.OpMeasureGroup:    alone(request.Handle(qs.measureGroup)),
		protocol.OpShowDemand:      alone(request.Handle(qs.showDemand)),
		protocol.OpShowTimeline:    alone(request.Handle(qs.showTimeline)),
		protocol.OpListTasks:       alone(request.Handle(qs.listTasks)),
		protocol.OpShowKeyQueues:   request.Handle(qs.showKeyQueues),
		protocol.OpShowSources:     request.Handle(qs.showSources),
		protocol.OpShowRules:       request.Handle(qs.showRules),
		protocol.OpShowRights:      request.HandleEmpty(qs.showRights),
		protocol.OpShowShards:      request.HandleEmpty(qs.showShards),
		protocol.OpShowOutbox:      request.HandleEmpty(qs.showOutbox),
		protocol.OpListHidden:      alone(request.HandleEmpty(qs.listHidden)),
		protocol.OpListFailures:    alone(request.HandleEmpty(qs.listFailures)),
		protocol.OpListStalled:     alone(request.HandleEmpty(qs.listStalled)),
		protocol.OpListTopics:      alone(request.HandleEmpty(qs.listTopics)),
		protocol.OpListTopicRules:  alone(request.HandleEmpty(qs.listTopicRules)),
		protocol.OpListUniqueRules: alone(request.Handle(qs.listUniqueRules)),
		protocol.OpListGroups:      alone(request.HandleEmpty(qs.listGroups)),
		protocol.OpListUsers:       alone(request.HandleEmpty(qs.listUsers)),
		protocol.OpListMembers:     {Read: qs.readMembers, Decide: qs.listMembers},
		protocol.OpStats:           {Read: qs.readStats, Decide: qs.handleStats, Alone: true},
	}
}
