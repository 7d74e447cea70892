package leader

import (
	"github.com/leasemq/leasemq/broker/internal/leader/declarations"
	"github.com/leasemq/leasemq/broker/internal/leader/schedules"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/internal/storage/actionlog"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// This file connects the leader with package declarations, and serves the requests by which an operator changes what
// workers may have declared.

func newDeclarations(ld *Leader) *declarations.Declarations {
	return declarations.New(declarations.Options{
		State: ld.State, Log: declarationsLog{ld}, Names: ld.Node, Admin: declarationsAdmin{ld},
		Schedules: ld.schedules, EntriesHandled: &ld.EntriesHandled,
	})
}

// declarationsLog implements declarations.Log.
type declarationsLog struct{ ld *Leader }

func (l declarationsLog) NowMs() int64                  { return l.ld.NowMs() }
func (l declarationsLog) Format() uint32                { return l.ld.Journal.Format() }
func (l declarationsLog) Admit(bytes int) error         { return l.ld.Tx.Admit(node.NewState(bytes)) }
func (l declarationsLog) Append(rec codec.StateRecord)  { l.ld.Tx.Append(rec) }
func (l declarationsLog) NoteAction(x *actionlog.Entry) { l.ld.noteLater(x) }

func (l declarationsLog) TryWrite(bytes int, write func()) bool {
	need := node.NewState(bytes)
	need.Extra = true
	return l.ld.TryWrite(need, func(*journal.Tx) { write() })
}

// declarationsAdmin implements declarations.Admin.
type declarationsAdmin struct{ ld *Leader }

func (a declarationsAdmin) CreateGroup(name string, rules protocol.GroupRules) error {
	return a.ld.groups.Create(name, rules, 0, 0)
}

func (a declarationsAdmin) CheckStated(rules *protocol.GroupRules) error {
	return a.ld.groups.CheckStated(rules)
}

func (a declarationsAdmin) ReplaceRules(g *heartbeat.Group, rules protocol.GroupRules, set protocol.RuleSet) {
	a.ld.groups.ReplaceRules(g, rules, set)
}

func (a declarationsAdmin) CreateTopic(o *request.Request, name string, priorities bool) {
	a.ld.topics.ForMessages(o, name, priorities)
}

func (a declarationsAdmin) AdmitUniqueRule(topicID uint32, topic string) error {
	return a.ld.sender.AdmitUniqueRules(topicID, topic, 1)
}

func (a declarationsAdmin) Subscribe(group, topicSlot uint32, filter, starts []uint64) (lease.Sub, error) {
	return a.ld.subs.subscribe(group, topicSlot, filter, starts)
}

func (a declarationsAdmin) ReplaceFilter(sub *lease.Sub, filter []uint64) {
	a.ld.subs.replaceFilter(sub, filter)
}

// DeclaredGroup returns the group of a DECLARE, for the check of rights.
func (o *Request) DeclaredGroup() string { return declarations.GroupOf(&o.Request) }

// handBack serves HAND_BACK.
func (ad *admin) handBack(o *request.Request, r *protocol.HandBackRequest) {
	if o.Refused(ad.Tx.Admit(node.NewState(o.Reserved))) {
		return
	}
	switch dc := ad.declarations; r.Subject {
	case protocol.SubjectRules:
		if g, ok := ad.Group(o, r.Group); ok {
			dc.HandBackRules(o, g.ID, r.Rules)
		}
	case protocol.SubjectFilter:
		if sub, ok := ad.Subscription(o, r.Group, r.Topic); ok {
			dc.HandBackFilter(o, &sub, r.Topic)
		}
	case protocol.SubjectUniqueRule:
		ad.sender.HandBackUniqueRule(o, r.Topic, r.Name)
		dc.DecideTasks(o, r.Topic)
	case protocol.SubjectSchedule:
		dc.DecideTasks(o, ad.schedules.HandBack(o, r.Name))
	}
}

// keepFilter serves KEEP_FILTER.
func (ad *admin) keepFilter(o *request.Request, r *protocol.KeepFilterRequest) {
	if sub, ok := ad.Subscription(o, r.Group, r.Topic); ok && !o.Refused(ad.Tx.Admit(node.NewState(o.Reserved))) {
		ad.declarations.ClaimFilter(sub.Group, sub.Topic)
	}
}

// afterWrite follows a request that may have changed the unique rules or schedules of a topic.
func (ad *admin) afterWrite(o *request.Request, topic string) {
	if o.Status == protocol.OK {
		ad.declarations.DecideTasks(o, topic)
	}
}

func (ad *admin) putUniqueRules(o *request.Request, r *protocol.PutUniqueRulesRequest) {
	ad.sender.PutUniqueRules(o, r)
	ad.afterWrite(o, r.Topic)
}

func (ad *admin) putSchedule(o *request.Request) {
	ad.schedules.DecidePut(o)
	ad.afterWrite(o, o.Args.(*schedules.Put).Topic)
}

func (ad *admin) deleteSchedule(o *request.Request, r *protocol.NameRequest) {
	topic := ad.schedules.TopicOfNamed(r.Name)
	ad.schedules.Delete(o, r)
	ad.afterWrite(o, topic)
}

func (ad *admin) changeSchedule(o *request.Request, r *protocol.ChangeScheduleRequest) {
	ad.schedules.Change(o, r)
	ad.afterWrite(o, ad.schedules.TopicOfNamed(r.Name)) // a resumed schedule may no longer be declared
}
