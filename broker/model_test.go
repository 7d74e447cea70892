package broker

import (
	"fmt"
	"maps"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// model is the lease rules, written once more, from docs/reference/protocol-messaging.md, in the most obvious
// way: maps, slices, and a walk over everything wherever something is asked for. It shares no code with the
// broker. The test that drives it (lockstep_test.go) gives the same history to both and compares each answer.
//
// Where the documents leave the broker a choice (which of several ready messages of different queues a pop is
// given) the model looks at the broker's answer, says whether it was allowed, and follows it. Everything else it
// foretells to the millisecond.
//
// A message is, for one group,
//
//	new                      never granted, as far as the log knows
//	leased until t           to one session
//	waiting until t          given back, expired, or lost with its session; ready when a tick has reached t
//	dead                     given to nobody until it is retried or dropped (model_dead_test.go)
//	settled                  for ever
//
// Left out: deletion, changes of a group's rules, consumers that are stalled entirely,
// damaged messages, full disks, the bound on the memory of settled messages, jitter of back-offs, which of several pops
// that wait is served first, and the number of the next grant (but it must grow).
type model struct {
	// The lease clock, ms. It moves by ticks: nowMs is its newest one, which stamps records and judges what is
	// over. New ends are counted from fineMs, which is what the clock would be if it ticked now.
	nowMs, fineMs int64
	// tickedMs is the machine's time at the newest tick. outages are the times that the lease clock has not counted.
	tickedMs int64
	outages  []modelOutage
	// event numbers what happens, to tell the order in which messages came back.
	event int
	// justTicked is set right after a tick. Only a tick tells a waiting pop that its session is back, or that its connection
	// is free for another suspect.
	justTicked bool
	// disturbance is what the current pop meets, if anything.
	disturbance modelDisturbance
	limits      modelLimits

	epoch       uint32
	newestGrant map[uint32]uint32 // of each epoch, the newest number of a grant that the log has
	lastSession uint64
	nextSub     uint32

	topics      map[string]*modelTopic
	groups      map[string]*modelGroup
	sessions    map[uint64]*modelSession
	waitingPops []*modelPop // pops that wait, the oldest first

	// dueRefusals is what pops that have waited must be answered with, by request.
	dueRefusals map[uint64]modelRefusal

	// sent is the results of messages with numbers, by producer and sequence. A history is shorter than they are known.
	sent map[[2]uint64]protocol.SendResult
	// forgottenUpTo holds the highest forgotten sequence of each producer.
	forgottenUpTo map[uint64]uint64

	stampMs int64 // delay clock of the newest record

	schedule modelSchedule

	leasesPerSession, uniqueKeys int
	shortenedExpiries            int // leases that ended at a time that their holders had made earlier
	// cursorHasPassed asks the broker whether the group has come behind a message.
	cursorHasPassed func(modelReceipt) bool
	// isConnected asks the broker whether a connection is open that has spoken for a session.
	isConnected func(session uint64) bool
	// machineMs is the clock of the machine, which goes on while the broker is down.
	machineMs func() int64
}

// modelDisturbance is a condition under which a pop may leave deliverable messages, and take others out of turn.
type modelDisturbance string

const (
	unloadedIndex  modelDisturbance = "an index that is not in memory"
	lostIndexEntry modelDisturbance = "a lost index entry"
	smallRecords   modelDisturbance = "grant records that hold few messages"
)

// Where the broker does otherwise than the documents say. Each goes, with what it switches, when one of the two has
// been mended.
const (
	// A HEARTBEAT tells how many leases were lost since the broker's start, not since the session's.
	restartResetsLeasesLost = true
	// In an answer of few bytes a message that fits is given before one of its queue whose turn it is and that does not
	// fit.
	smallMessageMayOvertake = true
	// The change of a lease whose grant was lost is told a budget that counts from the clock read finely, and later ones
	// from the newest tick.
	restoredBudgetUsesFineClock = true
)

type modelTopic struct {
	queues [][]modelMessage
	begins []uint64                       // of each queue: its limits have removed what lies below
	keys   map[string]protocol.SendResult // by unique key; a history is shorter than they are remembered
	// keyQueues is how many queues the topic began with. Messages with a key go to those, routes says where.
	keyQueues uint16
	routes    map[string]uint16

	uniqueUntil protocol.UniqueUntil
	// levelQueues is the number of queues of each priority, or 0: see model_priority_test.go.
	levelQueues uint16
}

type modelMessage struct {
	id      codec.MessageID
	body    string
	leaseMs int64 // how long its leases are to be; 0: it does not say
	sentMs  int64 // by the delay clock
	tag     string
	key     string // order key
	keyTag  string // the tag that its unique key remembers
	// keyWithinMs is the start deadline that its unique key remembers, or 0.
	keyWithinMs int64
}

type modelGroup struct {
	rules        protocol.GroupRules
	version      uint64
	subs         map[string]*modelSub // by topic
	formerTotals []modelTotal         // caps on the total time of a lease that were replaced, oldest first
	fromMs       int64                // where it begins with a topic; 0: with the first message
	keys         modelKeys
}

// modelTotal is the cap of leases up to a token.
type modelTotal struct{ token, ms uint64 }

// modelSub is a subscription: what a group knows of the messages of one topic.
type modelSub struct {
	id      uint32 // its incarnation
	starts  []uint64
	cursors map[uint16]uint64          // by queue: the broker's cursor when it was last idle
	entries map[modelPlace]*modelEntry // of messages that are not new
	results map[modelPlace]string      // see model_results_test.go

	// See model_moves_test.go.
	filter   []string            // none: everything
	skipped  map[modelPlace]bool // passed by a filter of before
	voidUpTo map[uint16]uint64   // by queue: receipts up to this token are void

	sessionLostMs int64 // when a holder of its messages has last ended by silence

	// Whose turn it is. A start begins anew.
	nextQueue   int             // the queue that the next answer begins with, or the next one that has something
	turnUnknown bool            // a full record may have advanced nextQueue
	newFirst    map[uint16]bool // queues of which the next answer begins with a new message, if there is one
	levels      modelLevels
}

type modelPlace struct {
	queue  uint16
	offset uint64
}

type modelState int

const (
	modelLeased modelState = iota + 1
	modelRequeued
	modelFinished
	modelDead
)

type modelEntry struct {
	state   modelState
	token   uint64 // of the newest grant
	session uint64 // that has or had the newest grant
	// endMs is when the lease ends (leased) or when the message is visible (waiting).
	endMs int64
	// sinceMs is when the newest grant was made (leased), when the lease ended (waiting), when it was settled.
	sinceMs       int64
	readyEvent    int             // waiting: the event that made it ready; 0: not yet
	endReason     protocol.Reason // waiting: how its lease ended: EXPIRED, RELEASED or the end of its session
	remembered    bool            // settled: the broker remembers it
	restored      bool            // it became known by the receipt of a grant that was lost in a crash
	ordinal       uint32          // changes of the newest grant
	lastChange    modelChange     // what the newest of them did; those before it have all changed the end of the lease
	renewals      int             // of them, those that cost a renewal
	counts        modelCounts
	totalMs       uint64 // the newest grant and all its renewals together; 0: no cap
	unseen        bool   // waiting in its place: its newest grant does not count
	grants        int    // with those that do not count
	discarded     bool   // settled: by no receipt
	removed       bool   // settled: by a limit of the topic
	dropped       bool   // discarded: as a dead letter
	retried       bool   // limits of the topic keep it as they keep a retried dead letter
	wasDead       bool   // it was retried as a dead letter, so it has no start deadline
	checkpoint    []byte
	revoked       bool // waiting: somebody has released its lease
	stalled       bool // taken: by the broker, from a stalled consumer
	shortened     bool // leased: the newest change of its end was an earlier one, by its holder
	cancelled     bool // leased: its end is the end of the message
	hasKey        bool // the broker has recorded its key; observed only after a change of the key rules
	predatesOrder bool // it was unsettled when its group became ordered
	workerLost    bool // its last attempt ended with its session, or ran out while that was absent
}

// modelChange is what a change asks for: a repetition asks for the same.
type modelChange int

const (
	modelNewEnd modelChange = iota // of the lease: later or earlier
	modelRelease
	modelFail
	modelPostpone
	modelUnseen
	modelReject
)

type modelCounts struct{ attempts, failures, expiries, losses int }

type modelSession struct {
	id              uint64
	group, consumer string
	nonce           [16]byte
	endReason       protocol.Reason // NONE: it lives
	endedMs         int64
	seenMs          int64 // newest sign of life
	silentTicks     int
	expiredLeases   uint32 // leases that ended by time
	slots           map[uint8]*modelSlot
	stalls          modelStalls
}

// modelSlot is what is known of a session's pop slot.
type modelSlot struct {
	seen     uint64 // newest sequence that came since the broker's start; not kept over a restart
	sequence uint64 // newest sequence that was granted something, and the token of that grant
	token    uint64
	topic    string
	purged   bool // the topic was purged since that grant
}

// modelReceipt is what a receipt stands for. The driver knows which bytes mean which.
type modelReceipt struct {
	authentic bool
	group     string
	topic     string
	sub       uint32
	session   uint64
	at        modelPlace
	message   codec.MessageID
	token     uint64
}

type modelPop struct {
	owed                 []modelPlace // the rows of its answer that a limited key may have owed to a lower level
	request              uint64
	session              uint64
	topic                string
	max                  int
	maxBytes             int
	leaseMs              int64
	dueMs                int64
	slot                 uint8
	sequence             uint64
	usesDefaultLease     bool // it names no invisible time
	acceptsShorterLeases bool // its client takes leases that are shorter than the group's
	withdrawn            bool // the filter was changed: it is answered with EMPTY
}

type modelRefusal struct {
	status protocol.Status
	reason protocol.Reason
	detail uint64
}

func newModel() *model {
	return &model{
		newestGrant: map[uint32]uint32{}, nextSub: 1, topics: map[string]*modelTopic{}, groups: map[string]*modelGroup{},
		sessions: map[uint64]*modelSession{}, dueRefusals: map[uint64]modelRefusal{}, sent: map[[2]uint64]protocol.SendResult{},
		forgottenUpTo: map[uint64]uint64{},
	}
}

// Sending

// isDuplicate is the answer to a message that must not be stored: the first one's, or that there are too many unique
// keys. A topic may have as many as are still free.
func (m *model) unstoredResult(topic string, x *codec.Message) (res protocol.SendResult, ok bool) {
	if x.Sequence > 0 && x.Sequence <= m.forgottenUpTo[x.ProducerID] {
		return protocol.SendResult{Status: protocol.SeqTooOld}, true
	}
	if res, ok = m.sent[[2]uint64{x.ProducerID, x.Sequence}]; ok || x.UniqueKey == "" {
		return res, ok
	}
	if res, ok = m.topics[topic].keys[x.UniqueKey]; ok {
		return res, m.keyTaken(topic, res, x.Tag, m.stampMs)
	}
	free := m.uniqueKeys
	for _, t := range m.topics {
		free -= len(t.keys)
	}
	return protocol.SendResult{Status: protocol.LimitExceeded}, len(m.topics[topic].keys) >= free
}

// forgetAnswered forgets a producer's blocks of 16 sequences that end at or below upTo, except for its highest block,
// if that advances its lowest block by at least four.
func (m *model) forgetAnswered(producer, upTo uint64) {
	var known []uint64
	for name := range m.sent {
		if name[0] == producer && name[1] > m.forgottenUpTo[producer] {
			known = append(known, name[1])
		}
	}
	if len(known) == 0 {
		return
	}
	firstKept := min((upTo+1)/16, slices.Max(known)/16)
	if firstKept < slices.Min(known)/16+4 {
		return
	}
	for _, sequence := range known {
		if sequence/16 < firstKept {
			m.forgottenUpTo[producer] = max(m.forgottenUpTo[producer], sequence)
		}
	}
}

// send notes a message that was stored.
func (m *model) send(topic string, x *codec.Message, res protocol.SendResult) error {
	if x.Sequence > 0 {
		m.sent[[2]uint64{x.ProducerID, x.Sequence}] = res
	}
	if x.UniqueKey != "" {
		m.topics[topic].keys[x.UniqueKey] = res
	}
	if err := m.store(topic, res.Queue, res.Offset, modelMessage{id: res.MessageID, body: string(x.Body), tag: x.Tag, key: x.OrderKey, sentMs: m.stampMs}); err != nil {
		return err
	}
	m.topics[topic].noteJob(x, res)
	for _, p := range x.Properties {
		if p.Name == "leasemq-invisible-ms" {
			_, err := fmt.Sscan(p.Value, &m.topics[topic].queues[res.Queue][res.Offset].leaseMs)
			return err
		}
	}
	return nil
}

func (m *model) store(topic string, q uint16, offset uint64, x modelMessage) error {
	t := m.topics[topic]
	if int(q) >= len(t.queues) || offset != uint64(len(t.queues[q])) {
		return fmt.Errorf("stored at offset %d of queue %d", offset, q)
	}
	t.queues[q] = append(t.queues[q], x)
	return nil
}

// Sessions

// touchSession is what every request does that names a session: it is a sign of life, or it is refused.
func (m *model) touchSession(id uint64) (*modelSession, modelRefusal) {
	s, ok := m.sessions[id]
	switch {
	case !ok:
		return nil, modelRefusal{status: protocol.SessionNotFound}
	case s.endReason == protocol.ReasonNone:
		s.seenMs = max(s.seenMs, m.fineMs)
		return s, modelRefusal{}
	case s.endReason == protocol.ReasonSessionFenced:
		return nil, modelRefusal{protocol.SessionFenced, s.endReason, uint64(m.nowMs - s.endedMs)}
	default:
		return nil, modelRefusal{protocol.SessionNotFound, s.endReason, uint64(m.nowMs - s.endedMs)}
	}
}

func (m *model) liveSession(group, consumer string) *modelSession {
	for _, s := range m.sessions {
		if s.group == group && s.consumer == consumer && s.endReason == protocol.ReasonNone {
			return s
		}
	}
	return nil
}

// register opens a session, or finds the one that the same nonce has opened. Another live session of the
// consumer id is fenced, unless the newcomer says that it comes after some other session: then it is refused.
// Reclaimed is left to reclaim.
func (m *model) register(r *protocol.RegisterRequest) (a protocol.RegisterAnswer, refusal modelRefusal) {
	g := m.groups[r.Group]
	s := m.liveSession(r.Group, r.ConsumerID)
	switch {
	case r.ReclaimMs > g.rules.MaxInvisibleMs:
		return a, modelRefusal{status: protocol.Invalid, detail: uint64(g.rules.MaxInvisibleMs)}
	case s != nil && s.nonce == r.Nonce:
		s.seenMs = max(s.seenMs, m.fineMs)
	case s != nil && r.Previous != 0 && s.id != r.Previous:
		return a, modelRefusal{status: protocol.SessionFenced, reason: protocol.ReasonSessionFenced}
	default:
		if s != nil {
			m.event++
			if r.Previous != s.id && m.isConnected(s.id) {
				m.revokeSession(s)
			}
			m.endSession(s, protocol.ReasonSessionFenced)
		}
		m.lastSession = max(m.lastSession, uint64(m.epoch)<<32) + 1
		s = &modelSession{
			id: m.lastSession, group: r.Group, consumer: r.ConsumerID, nonce: r.Nonce, seenMs: m.fineMs,
			slots: map[uint8]*modelSlot{},
		}
		m.sessions[s.id] = s
		g.version++
	}
	return protocol.RegisterAnswer{
		Session: s.id, Generation: s.id, HeartbeatMs: g.rules.HeartbeatMs, TimeoutMs: g.rules.SessionTimeoutMs,
		GroupVersion: g.version, InvisibleMs: g.rules.InvisibleMs, MaxInvisibleMs: g.rules.MaxInvisibleMs,
	}, refusal
}

func (m *model) heartbeat(id uint64) (a protocol.HeartbeatAnswer, refusal modelRefusal) {
	s, refusal := m.touchSession(id)
	if s != nil {
		m.noteHeartbeat(s)
		a.GroupVersion, a.LeasesLost = m.groups[s.group].version, s.expiredLeases
	}
	return a, refusal
}

// unregister ends a session in order. The repetition of one that was done is done.
func (m *model) unregister(id uint64) modelRefusal {
	s, refusal := m.touchSession(id)
	if s != nil {
		m.event++
		m.endSession(s, protocol.ReasonSessionLeft)
	} else if refusal.reason == protocol.ReasonSessionLeft {
		return modelRefusal{}
	}
	return refusal
}

// endSession gives back what the session holds: visible at once when it left, or when it is the first loss of
// the message; otherwise after the back-off. Only a loss counts. Its pops that wait are refused.
func (m *model) endSession(s *modelSession, why protocol.Reason) {
	m.stopHandlersOf(s, why)
	s.endReason, s.endedMs, s.slots = why, m.nowMs, nil
	g := m.groups[s.group]
	g.version++
	alone := m.runsAlone(s.id)
	for _, sub := range g.subs {
		for _, e := range sub.entries {
			if e.state != modelLeased || e.session != s.id {
				continue
			}
			if why == protocol.ReasonSessionExpired {
				sub.sessionLostMs = m.nowMs
			}
			atMs := m.nowMs
			if why != protocol.ReasonSessionLeft {
				if e.counts.losses > 0 {
					atMs += g.backOffMs(e.counts.losses)
				}
				if g.countLoss(e, alone) {
					m.makeDead(e, why)
					e.workerLost = true
					continue
				}
			}
			m.requeue(e, why, atMs)
			e.workerLost = true
		}
	}
	_, refusal := m.touchSession(s.id)
	m.refuseWaitingPops(refusal, func(p *modelPop) bool { return p.session == s.id })
}

// refuseWaitingPops answers pops that wait.
func (m *model) refuseWaitingPops(refusal modelRefusal, which func(*modelPop) bool) {
	m.waitingPops = slices.DeleteFunc(m.waitingPops, func(p *modelPop) bool {
		if which(p) {
			m.dueRefusals[p.request] = refusal
			return true
		}
		return false
	})
}

// Time

// tick moves the lease clock. Leases that are over end first, and wait a second, unless their holder
// has shortened them; then sessions that have been
// silent end, if two rounds of markers have found them silent still.
func (m *model) tick(nowMs int64) {
	m.noteOutage(nowMs - m.nowMs)
	m.nowMs, m.fineMs = nowMs, nowMs
	for _, g := range m.groups {
		g.keys.lagging = nil
	}
	m.event++
	m.stopHandlers(func(h modelHandler) bool { return h.untilMs <= nowMs })
	alone := map[uint64]bool{}
	for id, s := range m.sessions {
		alone[id] = s.endReason == protocol.ReasonNone && m.runsAlone(id)
	}
	for _, g := range m.groups {
		for _, sub := range g.subs {
			for _, e := range sub.entries {
				switch {
				case e.state == modelRequeued && e.readyEvent == 0 && e.endMs <= nowMs:
					e.readyEvent = m.event
				case e.state == modelLeased && e.endMs <= nowMs:
					m.sessions[e.session].expiredLeases++
					absent := m.isAbsent(e.session)
					if !absent {
						e.counts.expiries++
					}
					if absent && g.countLoss(e, alone[e.session]) ||
						!absent && reachesLimit(e.counts.expiries, g.rules.MaxExpiries) {
						m.makeDead(e, protocol.ReasonExpired)
						e.workerLost = absent
						continue
					}
					visibleMs := e.endMs + 1000
					if e.shortened {
						m.shortenedExpiries++
						visibleMs = e.endMs
					}
					m.requeue(e, protocol.ReasonExpired, max(visibleMs, nowMs))
					e.workerLost = absent
				}
			}
		}
	}
	m.event++
	for _, s := range m.sessions {
		if s.endReason != protocol.ReasonNone {
			continue
		}
		if nowMs-s.seenMs < int64(m.groups[s.group].rules.SessionTimeoutMs) {
			s.silentTicks = 0
		} else if s.silentTicks++; s.silentTicks > 2 {
			m.endSession(s, protocol.ReasonSessionExpired)
		}
	}
	m.releaseStalled()
}

// Starting again

// restart is the model of a broker that has recovered this state: leases and waits go on, by a clock that
// resumes from the newest record; the silence of sessions begins anew; pops that waited are gone.
func (m *model) restart(nowMs int64, epoch uint32) {
	m.nowMs, m.fineMs, m.epoch = nowMs, nowMs, epoch
	m.tickedMs, m.outages = m.machineMs(), nil
	m.waitingPops, m.dueRefusals = nil, map[uint64]modelRefusal{}
	for _, s := range m.sessions {
		s.silentTicks, s.stalls = 0, modelStalls{recovered: true}
		if restartResetsLeasesLost {
			s.expiredLeases = 0
		}
		if s.endReason == protocol.ReasonNone {
			s.seenMs = nowMs
		}
		for _, slot := range s.slots {
			slot.seen = 0
		}
	}
	for _, g := range m.groups {
		for _, sub := range g.subs {
			for _, e := range sub.entries {
				if e.state == modelRequeued && e.endMs > e.sinceMs {
					e.readyEvent = 0 // no record says that a wait is over: the next tick does
				}
			}
		}
	}
}

// clone is a copy of what the log keeps.
func (m *model) clone() *model {
	c := *m
	c.waitingPops, c.dueRefusals = nil, map[uint64]modelRefusal{}
	c.newestGrant, c.sent, c.forgottenUpTo = maps.Clone(m.newestGrant), maps.Clone(m.sent), maps.Clone(m.forgottenUpTo)
	c.topics, c.groups, c.sessions = map[string]*modelTopic{}, map[string]*modelGroup{}, map[uint64]*modelSession{}
	for name, t := range m.topics {
		copied := *t
		copied.queues, copied.begins, copied.keys = slices.Clone(t.queues), slices.Clone(t.begins), maps.Clone(t.keys)
		c.topics[name] = &copied
	}
	for name, g := range m.groups {
		subs := map[string]*modelSub{}
		for topic, sub := range g.subs {
			entries := make(map[modelPlace]*modelEntry, len(sub.entries))
			for at, e := range sub.entries {
				copied := *e
				entries[at] = &copied
			}
			subs[topic] = &modelSub{
				id: sub.id, starts: slices.Clone(sub.starts), entries: entries, newFirst: map[uint16]bool{},
				filter: sub.filter, skipped: maps.Clone(sub.skipped), voidUpTo: maps.Clone(sub.voidUpTo), results: sub.results,
			}
		}
		c.groups[name] = &modelGroup{g.rules, g.version, subs, slices.Clone(g.formerTotals), g.fromMs, g.keys.clone()}
	}
	for id, s := range m.sessions {
		copied := *s
		copied.slots = map[uint8]*modelSlot{}
		for n, slot := range s.slots {
			mark := *slot
			copied.slots[n] = &mark
		}
		c.sessions[id] = &copied
	}
	return &c
}
