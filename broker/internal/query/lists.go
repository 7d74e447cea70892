package query

import (
	"cmp"
	"slices"

	"github.com/leasemq/leasemq/broker/internal/declared"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/internal/state/assign"
	"github.com/leasemq/leasemq/protocol"
)

func (qs *Queries) listTopics(o *request.Request) {
	var a protocol.ListTopicsAnswer
	t := qs.State.Topics
	for _, slot := range t.Sorted() {
		x := t.At(slot)
		if !request.MaySee(o.User, protocol.NamesOfTopics, t.Name(slot)) {
			continue
		}
		info := protocol.TopicInfo{Name: t.Name(slot), ID: x.ID, Queues: x.Queues, UniqueKeyMs: x.UniqueKeyMs}
		for _, q := range t.QueuesOf(slot) {
			info.Messages += t.Queue(q).Next - t.Queue(q).Begin + qs.neededCopies(x.ID, q)
			info.Sent += t.Queue(q).Next
		}
		a.Topics = append(a.Topics, info)
	}
	o.Reply(&a)
}

func (qs *Queries) showKeyQueues(o *request.Request, r *protocol.NameRequest) {
	if slot, ok := qs.Topic(o, r.Name); ok {
		x := qs.State.Topics.At(slot)
		o.Reply(&protocol.KeyQueuesAnswer{Queues: cmp.Or(x.KeyQueues, x.LevelQueues(), x.Queues)})
	}
}

func (qs *Queries) listUniqueRules(o *request.Request, r *protocol.NameRequest) {
	slot, ok := qs.Topic(o, r.Name)
	if !ok {
		return
	}
	t := qs.State.Topics
	a := protocol.ListUniqueRulesAnswer{Topic: t.UniqueRuleOf(t.At(slot), 0), Rules: t.UniqueRules(t.At(slot).ID)}
	slices.SortFunc(a.Rules, func(a, b protocol.UniqueRule) int { return cmp.Compare(a.Tag, b.Tag) })
	o.Reply(&a)
}

// neededCopies returns how many messages of a queue exist only as copies that retention made for a group. The state
// keeps a copy until its segment is deleted, but nothing can read it once all groups have finished it. The result is
// therefore capped at the number of messages that the groups have not finished.
func (qs *Queries) neededCopies(topicID, queueSlot uint32) uint64 {
	copies := qs.State.Topics.CopiesBelowBegin(queueSlot)
	if copies == 0 {
		return 0
	}
	var unfinished uint64
	for _, sub := range qs.State.Leases.Subs.OfTopic(topicID) {
		pos := qs.State.Leases.Position(sub, qs.State.Topics.Queue(queueSlot).Index)
		if unfinished += uint64(pos.Leased) + uint64(pos.Waiting+pos.Suspended) + uint64(pos.Parked) + uint64(pos.Dead); unfinished >= copies {
			return copies
		}
	}
	return unfinished
}

func (qs *Queries) listGroups(o *request.Request) {
	var a protocol.ListGroupsAnswer
	for _, id := range qs.State.Sessions.Groups() {
		g, _ := qs.State.Sessions.GroupByID(id)
		x := protocol.GroupSummary{Name: qs.State.Sessions.GroupName(id), ID: id, Sessions: g.Live}
		if !request.MaySee(o.User, protocol.NamesOfGroups, x.Name) {
			continue
		}
		for _, slot := range qs.State.Leases.Subs.OfGroup(id) {
			sub := qs.State.Leases.At(slot)
			x.Leased += sub.Leased
			x.Waiting += sub.Waiting + sub.Suspended
		}
		a.Groups = append(a.Groups, x)
	}
	o.Reply(&a)
}

// shownRules converts the times in stored rules to those that clients see.
func (qs *Queries) shownRules(rules protocol.GroupRules) protocol.GroupRules {
	rules.PauseMs = qs.PauseLeft(&rules)
	if rules.From != 0 {
		rules.From = uint64(qs.Delay.ShownMs(int64(rules.From)))
	}
	return rules
}

// showRules answers with the rules that a group enforces. Unlike SHOW_GROUP, it reports a limit that no request has
// named as unlimited.
func (qs *Queries) showRules(o *request.Request, r *protocol.NameRequest) {
	g, ok := qs.Group(o, r.Name)
	if !ok {
		return
	}
	rules := qs.shownRules(g.Rules.GroupRules)
	for i := range protocol.Rules {
		if x := &protocol.Rules[i]; x.Named && !g.Rules.InForce.Has(x.Number) {
			x.Set(&rules, x.Unlimited)
		}
	}
	rules.Fair = rules.Fair && o.Features&protocol.FeatureFair != 0
	a := protocol.GroupRequest{Name: r.Name, Rules: rules.Known(o.Version, protocol.FeatureRuleList)}
	o.Reply(&a)
}

func (qs *Queries) showSources(o *request.Request, r *protocol.NameRequest) {
	if g, ok := qs.Group(o, r.Name); ok {
		rules := declared.Load(g.Rules.GroupRules, g.Rules.InForce, qs.State.Sources.OfRules(g.ID))
		a := protocol.ShowSourcesAnswer{Rules: rules.Sources()}
		if o.Version >= 3 {
			a.OfWorkers = qs.leader.RulesOfWorkers(g.ID)
		}
		for _, slot := range qs.State.Leases.Subs.OfGroup(g.ID) {
			id := qs.State.Leases.At(slot).Topic
			topic := qs.State.Topics.Name(qs.State.Topics.SlotOf(id))
			if qs.State.Sources.IsOperatorsFilter(g.ID, id) && request.MaySee(o.User, protocol.NamesOfTopics, topic) {
				a.Topics = append(a.Topics, topic)
			}
		}
		o.Reply(&a)
	}
}

// These limits keep an answer to SHOW_GROUP within one frame. The answer counts the rows that it omits.
const (
	maxShownSessions = 4096
	maxShownCursors  = 16 << 10
)

func (qs *Queries) showGroup(o *request.Request, r *protocol.NameRequest) {
	g, ok := qs.Group(o, r.Name)
	if !ok {
		return
	}
	rules := qs.shownRules(g.Rules.GroupRules)
	a := protocol.ShowGroupAnswer{Name: r.Name, ID: g.ID, Version: g.Version, Rules: rules.Known(o.Version, o.Features)}
	if g.Live == 0 {
		a.IdleMs = uint64(max(qs.DelayNowMs()-g.IdleMs, 0))
	}
	nowMs := qs.Lease.Now()
	shown, _ := qs.State.Sessions.LiveFrom(g.ID, 0, maxShownSessions)
	a.SessionsLeftOff = g.Live - uint32(len(shown))
	for _, id := range shown {
		s, _ := qs.State.Sessions.Session(id)
		info := protocol.SessionInfo{Session: id, Leases: qs.State.Leases.Held(s.Slot)}
		info.ConsumerID, info.ClientInfo = qs.State.Sessions.Names(s.Slot)
		if live, ok := qs.State.Sessions.Live(id); ok {
			seen, _ := live.Seen()
			info.SilentMs = uint32(max(nowMs-seen, 0))
		}
		a.Sessions = append(a.Sessions, info)
	}
	for _, slot := range qs.State.Leases.Subs.OfGroup(g.ID) {
		topicSlot := qs.State.Topics.SlotOf(qs.State.Leases.At(slot).Topic)
		for q, qSlot := range qs.State.Topics.QueuesOf(topicSlot) {
			if len(a.Cursors) == maxShownCursors {
				a.CursorsLeftOff++
				continue
			}
			pos := qs.State.Leases.Position(slot, uint16(q))
			a.Cursors = append(a.Cursors, protocol.CursorInfo{
				Topic: qs.State.Topics.Name(topicSlot), Queue: uint16(q), Next: pos.Next,
				End: qs.State.Topics.Queue(qSlot).Next, Leased: uint64(pos.Leased), Waiting: uint64(pos.Waiting + pos.Suspended),
				Settled: pos.Settled, Skipped: pos.Skipped + pos.Start - pos.Kept, Dropped: pos.Dropped,
			})
		}
	}
	o.Reply(&a)
}

// queryOffset answers with the committed offset and the owner of each queue in an assigned group.
func (qs *Queries) queryOffset(o *request.Request, r *protocol.QueryOffsetRequest) {
	sub, ok := qs.Subscription(o, r.Group, r.Topic)
	if !ok {
		return
	}
	g, _ := qs.State.Sessions.GroupByID(sub.Group)
	if !g.Rules.Assigned {
		o.Refuse(protocol.GroupModeConflict, 0, node.NotAssigned)
		return
	}
	n := assign.Name{Group: sub.Group, Topic: sub.Topic}
	share := qs.State.Assigned.Find(n)
	a := protocol.QueryOffsetAnswer{GroupVersion: g.Version}
	owned := map[uint64]uint16{}
	for q := range qs.State.Leases.Queues(sub.Slot) {
		queueSlot, owner := qs.State.Topics.SlotOfQueue(n.Topic, uint16(q)), share.Owner(uint16(q))
		x := protocol.QueueState{
			Begin: qs.State.Topics.Queue(queueSlot).Begin, Committed: qs.State.Leases.Position(sub.Slot, uint16(q)).Next, End: qs.VisibleEnd(queueSlot),
		}
		if owner.Session != 0 {
			owned[owner.Session]++
			x.Session, x.Claim, x.MoveMs = owner.Session, owner.Claim, qs.leader.MoveLeftMs(n, uint16(q))
		}
		a.Queues = append(a.Queues, x)
	}
	if share != nil {
		for id := range share.Members.All() {
			if len(a.Members) == maxShownSessions {
				break
			}
			s, _ := qs.State.Sessions.Session(id)
			m := protocol.QueueMember{Session: id, Queues: owned[id]}
			m.ConsumerID, m.ClientInfo = qs.State.Sessions.Names(s.Slot)
			a.Members = append(a.Members, m)
		}
	}
	o.Reply(&a)
}

// listTopicRules answers LIST_TOPIC_RULES.
func (qs *Queries) listTopicRules(o *request.Request) {
	var a protocol.ListTopicRulesAnswer
	t := qs.State.Topics
	for slot := uint32(1); slot < t.End(); slot++ {
		if !t.Used(slot) || !request.MaySee(o.User, protocol.NamesOfTopics, t.Name(slot)) {
			continue
		}
		x := t.At(slot)
		rules := x.Rules
		rules.LevelQueues = uint64(x.LevelQueues()) // 0 while the change is incomplete, so that it is repeated
		for _, value := range rules.Values() {
			a.Rules = append(a.Rules, protocol.TopicRuleInfo{Topic: x.ID, Number: value.Number, Value: value.Value})
		}
		if x.Removed+x.Dropped > 0 {
			a.Removals = append(a.Removals, protocol.TopicRemovals{Topic: x.ID, Removed: x.Removed, Dropped: x.Dropped})
		}
	}
	slices.SortStableFunc(a.Rules, func(a, b protocol.TopicRuleInfo) int { return cmp.Compare(a.Topic, b.Topic) })
	slices.SortFunc(a.Removals, func(a, b protocol.TopicRemovals) int { return cmp.Compare(a.Topic, b.Topic) })
	o.Reply(&a)
}

func (qs *Queries) listUsers(o *request.Request) {
	var a protocol.ListUsersAnswer
	for _, u := range qs.State.Users.Rules().Users() {
		if len(u.Rights) == 0 {
			a.Rows = append(a.Rows, protocol.UserRow{Name: u.Name})
		}
		for _, x := range u.Rights {
			a.Rows = append(a.Rows, protocol.UserRow{Right: x, Name: u.Name})
		}
		for _, x := range u.Limits {
			if x.InForce {
				a.Limits = append(a.Limits, protocol.UserLimitRow{Limit: protocol.UserLimit{Number: x.Number, Value: x.Value}, Name: u.Name})
			}
		}
	}
	o.Reply(&a)
}

// showRights answers SHOW_RIGHTS.
func (qs *Queries) showRights(o *request.Request) {
	rights := []protocol.UserRight{{Actions: protocol.MayManage, Pattern: "*"}}
	if o.User != nil {
		rights = o.User.Rights
	}
	o.Reply(&protocol.ShowRightsAnswer{Rights: rights})
}

// showOutbox answers SHOW_OUTBOX.
func (qs *Queries) showOutbox(o *request.Request) {
	o.Reply(&protocol.ShowOutboxAnswer{MayHaveRelay: qs.OutboxRelays.MayExist(qs.Clock.Mono())})
}

// showShards answers SHOW_SHARDS.
func (qs *Queries) showShards(o *request.Request) {
	a := protocol.ShowShardsAnswer{Name: qs.ShardName()}
	if s := qs.State.Shards(); s != nil {
		a.AwaitsList, a.Names = s.AwaitsList(), s.Names
	}
	o.Reply(&a)
}
