package declarations

import (
	"bytes"
	"crypto/sha256"
	"iter"
	"math"
	"slices"
	"strings"

	"github.com/leasemq/leasemq/broker/internal/declared"
	"github.com/leasemq/leasemq/broker/internal/leader/schedules"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/internal/storage/actionlog"
	"github.com/leasemq/leasemq/protocol"
)

const (
	// maxClaimBytes limits the memory of all claims. A worker with a further one counts as unheard.
	maxClaimBytes = 64 << 20
	claimOverhead = 1 << 10
	// redecideAfterMs is the time after which a decision is repeated if the log had no room for it.
	redecideAfterMs = 1000
)

// claimants are the sessions of one group. All times are on the lease clock.
type claimants struct {
	claims         []*claim        // oldest first
	numDeclared    uint32          // live sessions that have a claim
	unheard        map[uint64]bool // live sessions that are workers, but have no claim
	unknownUntilMs int64           // a worker without a claim has ended, and counts until then
	keepUntilMs    int64           // until then, a worker may appear that has a unique rule or a schedule, so none is removed
	dueMs          int64           // when the group must be decided again
}

// claim is a declaration, which the workers of one deployment share.
type claim struct {
	*declareRequest
	key         claimKey
	numSessions int
	untilMs     int64 // without sessions, the claim counts until then
	// settlesAtMs is one session timeout after the start of the claim's first session, or 0 before that start. Workers
	// that start together with it have declared by then.
	settlesAtMs int64
	endedAtMs   int64 // when its latest session ended
	// isPast says that the group has been without workers since the claim had any. It then only prevents removals.
	isPast bool
}

// isSettled reports whether the rules of its topic may lapse beside the claim. That includes a worker that has ended
// before it could settle, because a script may start one that always ends so soon.
func (c *claim) isSettled(nowMs int64) bool {
	return c.settlesAtMs != 0 && c.settlesAtMs <= nowMs && (c.numSessions > 0 || c.endedAtMs < c.settlesAtMs)
}

type claimKey struct {
	digest                          [sha256.Size]byte
	group                           uint32
	rightToGroup                    declared.Right
	mayManageTopic, mayConsumeTopic bool
}

// declareRequest is a checked DECLARE.
type declareRequest struct {
	protocol.DeclareRequest
	rules     declared.Code
	topic     declared.Topic
	schedules map[string]*schedules.Declared // by task
	digest    [sha256.Size]byte
	bytes     int
}

// Read decodes and checks a DECLARE. It runs without the lock, because it may read zone files.
func Read(o *request.Request, body []byte) (err error) {
	r := &declareRequest{bytes: 4*len(body) + claimOverhead, schedules: map[string]*schedules.Declared{}}
	if err := r.Decode(bytes.Clone(body)); err != nil {
		return err
	}
	o.Args = r
	if err := r.Validate(); err != nil {
		return err
	}
	r.digest = sha256.Sum256(body[8:]) // without the session
	r.topic = declared.TopicNamed(r.Topic)
	r.rules.Stated, _ = protocol.RulesOf(r.Rules)
	r.rules.Profile, _ = protocol.RulesOf(r.Profile)
	r.rules.Needs = protocol.GroupRules{MaxFailures: r.MinFailures, MaxTotalMs: r.MinTotalMs}
	for i := range r.Schedules {
		if r.schedules[r.Schedules[i].Name], err = schedules.CheckDeclared(&r.Schedules[i]); err != nil {
			return err
		}
	}
	return nil
}

// GroupOf returns the group of a DECLARE that Read has decoded.
func GroupOf(o *request.Request) string { return o.Args.(*declareRequest).Group }

// TakeOver notes the workers of the previous leader. A group with sessions may have had further ones, which have just
// ended.
func (dc *Declarations) TakeOver(nowMs int64) {
	dc.ledAtMs = nowMs
	for _, id := range dc.state.Sessions.Groups() {
		if g, _ := dc.state.Sessions.GroupByID(id); g.Live > 0 {
			dc.noteUnknown(id, dc.ledAtMs+int64(g.Rules.SessionTimeoutMs))
		}
	}
	dc.state.Sessions.EachLive(0, math.MaxInt32, func(live *heartbeat.Live) {
		if _, isWorker := dc.state.Sessions.Worker(live.Slot); isWorker {
			dc.claimantsOf(live.Group).unheard[live.ID] = true
		}
	})
}

// Declare serves DECLARE. A worker declares before it registers, so that its session gets the declared timeout. That
// declaration counts like one of a session that has just ended. Only then is a worker refused for a value.
func (dc *Declarations) Declare(o *request.Request) {
	r := o.Args.(*declareRequest)
	g, ok := dc.groupOf(o, r)
	if !ok {
		return
	}
	holds := func(action uint8) bool {
		return request.Right{Action: action, Of: protocol.NamesOfTopics, Name: r.Topic}.HeldBy(o.User)
	}
	r.rules.Right = dc.rightToGroup(o, g.ID, r.Topic)
	c := &claim{declareRequest: r, key: claimKey{
		digest: r.digest, group: g.ID, rightToGroup: r.rules.Right,
		mayManageTopic: holds(protocol.MayManage), mayConsumeTopic: holds(protocol.MayConsume),
	}}
	if !c.key.mayConsumeTopic { // its first pop is refused
		r.Tasks, r.Tags, r.schedules = nil, nil, nil
	}
	if r.Session != 0 {
		dc.noteWorker(c)
	} else if o.Refused(dc.checkLimits(o, &g, &r.rules)) || o.Refused(dc.checkFilter(c)) || o.Refused(dc.prepareTopic(o, c)) {
		return
	}
	if !dc.add(c, r.Session, dc.log.NowMs()+int64(g.Rules.SessionTimeoutMs)) {
		dc.tightenFor(o, &g, declared.Worker{Code: r.rules, Topics: []declared.Topic{r.topic}})
		o.Reply(&protocol.DeclareAnswer{Overrides: []protocol.Override{{
			Subject: "all but stricter rules of the group", Why: "the broker has no memory for further declarations",
		}}})
		return
	}
	dc.DecideRules(o, g.ID)
	dc.decideTopic(o, g.ID, r.Topic)
	rules := dc.RulesOf(g.ID)
	overrides := slices.Concat(rules.Overrides(&r.rules, r.Group), dc.overridesOfTasks(c))
	o.Reply(&protocol.DeclareAnswer{Overrides: overrides[:min(len(overrides), protocol.MaxOverrides)]})
}

// groupOf returns the group of a declaration. It creates a missing one if the request allows that.
func (dc *Declarations) groupOf(o *request.Request, r *declareRequest) (g heartbeat.Group, ok bool) {
	if _, exists := dc.state.Sessions.GroupNamed(r.Group); !exists && r.Create && r.Session == 0 {
		rules := r.RulesOfNewGroup()
		if !o.Require(request.Right{Action: protocol.MayManage, Of: protocol.NamesOfGroups, Name: r.Group}) ||
			o.Refused(dc.admin.CreateGroup(r.Group, rules)) {
			return g, false
		}
		dc.noteChange(o, actionlog.Entry{Action: "group create", Group: r.Group, Details: rules.Flags()})
	}
	if g, ok = dc.names.Group(o, r.Group); !ok || r.Session == 0 {
		return g, ok
	}
	s, ok := dc.names.LiveSession(o, r.Session)
	if ok && s.Group != g.ID {
		o.Refuse(protocol.Invalid, 0, "the session does not belong to the group "+r.Group)
		return g, false
	}
	return g, ok
}

// noteWorker stores that the session of a claim is a worker.
func (dc *Declarations) noteWorker(c *claim) {
	s, _ := dc.state.Sessions.Session(c.Session)
	rec := codec.Worker{Session: s.ID, MaxFailures: c.rules.Stated.MaxFailures}
	if stored, ok := dc.state.Sessions.Worker(s.Slot); dc.log.Format() >= codec.WorkersFormat &&
		(!ok || stored != rec) {
		dc.write(s.Group, node.SmallRecordBytes, func() { dc.log.Append(&rec) })
	}
	if dc.bySession[s.ID] == nil {
		dc.claimantsOf(s.Group).unheard[s.ID] = true // until add has found memory for the claim
	}
}

// add counts c, or an equal claim, for a session. Without a session, it counts until untilMs. add returns false if
// there is no memory for it.
func (dc *Declarations) add(c *claim, session uint64, untilMs int64) bool {
	group := dc.claimantsOf(c.key.group)
	if known := dc.byKey[c.key]; known != nil {
		c = known
	} else if dc.bytes+c.bytes > maxClaimBytes {
		return false
	} else {
		dc.bytes += c.bytes
		dc.byKey[c.key], group.claims = c, append(group.claims, c)
		if len(c.Tasks) > 0 {
			dc.byTopic[c.Topic] = append(dc.byTopic[c.Topic], c)
		}
	}
	if c.isPast = false; session == 0 {
		c.untilMs = max(c.untilMs, untilMs)
		dc.decideAt(group, untilMs)
		return true
	}
	if group.numDeclared == 0 { // after a time without workers, they start in any order
		group.keepUntilMs = max(group.keepUntilMs, untilMs)
	}
	dc.withdraw(session, untilMs)
	delete(group.unheard, session)
	if c.settlesAtMs == 0 {
		c.settlesAtMs = untilMs
	}
	dc.bySession[session] = c
	c.numSessions++
	group.numDeclared++
	// The session may have been the last that was unknown, to the claims on other topics.
	dc.decideAt(group, dc.log.NowMs())
	return true
}

// withdraw lets the claim of a session count until untilMs, and reports whether it had one.
func (dc *Declarations) withdraw(session uint64, untilMs int64) bool {
	c := dc.bySession[session]
	if c == nil {
		return false
	}
	group := dc.byGroup[c.key.group]
	delete(dc.bySession, session)
	group.numDeclared--
	c.numSessions--
	c.endedAtMs, c.untilMs = dc.log.NowMs(), max(c.untilMs, untilMs)
	dc.decideAt(group, c.untilMs)
	return true
}

// SessionEnded lets the claim of s count for one more timeout. It must follow the record that ends s.
func (dc *Declarations) SessionEnded(s *heartbeat.Session, nowMs int64) {
	group, untilMs := dc.byGroup[s.Group], nowMs+int64(s.TimeoutMs)
	switch {
	case group == nil:
		return
	case group.unheard[s.ID]:
		delete(group.unheard, s.ID)
		dc.noteUnknown(s.Group, untilMs)
	case !dc.withdraw(s.ID, untilMs):
		return
	}
	if group.numDeclared == 0 && len(group.unheard) == 0 {
		for _, c := range group.claims {
			c.isPast = true
		}
		if g, _ := dc.state.Sessions.GroupByID(s.Group); g.Live == 0 {
			group.unknownUntilMs = 0
		}
	}
}

// noteUnknown notes that a worker whose declaration is not known counts for a group until untilMs.
func (dc *Declarations) noteUnknown(id uint32, untilMs int64) {
	group := dc.claimantsOf(id)
	group.unknownUntilMs, group.keepUntilMs = max(group.unknownUntilMs, untilMs), max(group.keepUntilMs, untilMs)
	dc.decideAt(group, untilMs)
}

func (dc *Declarations) claimantsOf(id uint32) *claimants {
	group := dc.byGroup[id]
	if group == nil {
		g, _ := dc.state.Sessions.GroupByID(id)
		group = &claimants{keepUntilMs: dc.ledAtMs + int64(g.Rules.SessionTimeoutMs), dueMs: math.MaxInt64, unheard: map[uint64]bool{}}
		dc.byGroup[id] = group
		dc.decideAt(group, group.keepUntilMs)
	}
	return group
}

// hasUnknown reports whether a worker without a claim counts for a group.
func (dc *Declarations) hasUnknown(id uint32) bool {
	group := dc.byGroup[id]
	return group != nil && (len(group.unheard) > 0 || dc.log.NowMs() < group.unknownUntilMs)
}

// claimsOf returns the claims that decide the values of a group.
func (dc *Declarations) claimsOf(id uint32) iter.Seq[*claim] {
	return func(yield func(*claim) bool) {
		if group := dc.byGroup[id]; group != nil {
			for _, c := range group.claims {
				if !c.isPast && !yield(c) {
					return
				}
			}
		}
	}
}

func (dc *Declarations) decideAt(group *claimants, ms int64) {
	group.dueMs, dc.nextDueMs = min(group.dueMs, ms), min(dc.nextDueMs, ms)
}

// Tick decides the groups that are due, and reports whether more of them are.
func (dc *Declarations) Tick(nowMs int64) (more bool) {
	if nowMs < dc.nextDueMs {
		return false
	}
	dc.nextDueMs = math.MaxInt64
	full := *dc.entriesHandled + node.EntriesPerHold
	for id, group := range dc.byGroup {
		if group.dueMs <= nowMs && *dc.entriesHandled < full {
			dc.decideAll(id, group, nowMs)
		}
		dc.nextDueMs = min(dc.nextDueMs, group.dueMs)
	}
	return dc.nextDueMs <= nowMs
}

// decideAll forgets the claims of a group that no longer count, and decides all that they were about.
func (dc *Declarations) decideAll(id uint32, group *claimants, nowMs int64) {
	*dc.entriesHandled += 1 + len(group.claims)
	var topics []string
	times := []int64{group.unknownUntilMs, group.keepUntilMs}
	for _, c := range group.claims {
		topics, times = append(topics, c.Topic), append(times, c.settlesAtMs)
		if c.numSessions == 0 {
			times = append(times, c.untilMs)
		}
	}
	if slices.ContainsFunc(group.claims, func(c *claim) bool { return c.numSessions == 0 && c.isSettled(nowMs) }) {
		dc.DecideRules(nil, id) // the claim may stop counting in the tick in which it settles
	}
	dc.forget(id, nowMs)
	group.dueMs = math.MaxInt64
	for _, ms := range times {
		if ms > nowMs {
			dc.decideAt(group, ms)
		}
	}
	dc.DecideRules(nil, id)
	for _, topic := range slices.Compact(slices.Sorted(slices.Values(topics))) {
		dc.decideTopic(nil, id, topic)
	}
	if len(group.claims) == 0 && len(group.unheard) == 0 && group.dueMs == math.MaxInt64 {
		delete(dc.byGroup, id)
	}
}

// forget removes the claims of a group that no longer count at nowMs.
func (dc *Declarations) forget(id uint32, nowMs int64) {
	isOver := func(c *claim) bool { return c.key.group == id && c.numSessions == 0 && c.untilMs <= nowMs }
	group, topics := dc.byGroup[id], map[string]bool{}
	for _, c := range group.claims {
		if isOver(c) {
			delete(dc.byKey, c.key)
			dc.bytes -= c.bytes
			topics[c.Topic] = true
		}
	}
	group.claims = slices.DeleteFunc(group.claims, isOver)
	for topic := range topics {
		dc.byTopic[topic] = slices.DeleteFunc(dc.byTopic[topic], isOver)
		if len(dc.byTopic[topic]) == 0 {
			delete(dc.byTopic, topic)
		}
	}
}

// GroupDeleted forgets a group, which has no sessions.
func (dc *Declarations) GroupDeleted(id uint32) {
	if dc.byGroup[id] != nil {
		dc.forget(id, math.MaxInt64)
		delete(dc.byGroup, id)
	}
}

// write appends a decision about a group's claims. If there is no room, the group is decided again later. A worker must
// start even then, because its acks can free the disk.
func (dc *Declarations) write(id uint32, bytes int, write func()) bool {
	ok := dc.log.TryWrite(bytes, write)
	if !ok {
		dc.decideAt(dc.claimantsOf(id), dc.log.NowMs()+redecideAfterMs)
	}
	return ok
}

// noteChange records a change that follows from declarations in the action log. o is the request that has led to it, or
// nil.
func (dc *Declarations) noteChange(o *request.Request, change actionlog.Entry) {
	x := &actionlog.Entry{Action: change.Action, Client: "the broker"}
	if o != nil {
		x = o.Client.NewAction(change.Action)
	}
	x.Group, x.Topic, x.Details = change.Group, change.Topic, strings.TrimSpace(change.Details+" (declared by workers)")
	dc.log.NoteAction(x)
}

// TagsOf returns the topic and the tags that a session has declared. The caller must not modify the tags.
func (dc *Declarations) TagsOf(session uint64) (topic string, tags []string, ok bool) {
	c := dc.bySession[session]
	if c == nil {
		return "", nil, false
	}
	return c.Topic, c.Tags, true
}
