package broker

import (
	"fmt"
	"maps"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// model is a second implementation of the rules in docs/reference/protocol-messaging.md and docs/reference/delivery.md.
// It is written to be obvious: it uses maps and slices, answers each question with a full scan, and shares no code with
// the broker. TestLockstep gives the same history to both, and compares each answer.
//
// Where the documents leave the broker a choice, such as which key comes next, the model checks that the broker's
// choice is allowed, and follows it. It predicts everything else to the millisecond.
//
// In each group, a message is in one of these states:
//
//	new       it has no entry, because the log has no grant of it
//	leased    one session holds it until endMs
//	requeued  its lease has ended; it is ready again when a tick has reached endMs
//	dead      it is not delivered until it is retried or dropped (model_deadletter_test.go)
//	finished  it was acked, cancelled or removed
//
// The model leaves out the deletion of topics and groups, consumers that stall entirely, damaged messages, full disks,
// the bound on the memory for finished messages, and the jitter of back-offs. It does not predict which waiting pop is
// served first, and requires only that the numbers of grants increase.
type model struct {
	// The lease clock moves in ticks. nowMs is the latest tick, which stamps records and decides what has expired.
	// fineMs is what a tick would read now, and new deadlines count from it.
	nowMs, fineMs int64
	// tickedMs is the machine's time at the newest tick. outages are the times that the lease clock has not counted.
	tickedMs int64
	outages  []modelOutage
	// event numbers the events, so that messages can be ordered by when they became ready again.
	event int
	// justTicked is set right after a tick. Only a tick tells a waiting pop that its session is back, or that its connection
	// is free for another suspect.
	justTicked bool
	// disturbance is what the current pop meets, if anything.
	disturbance modelDisturbance
	// lostTopic and lostAt name the message that the disturbance lostIndexEntry affects.
	lostTopic string
	lostAt    modelPlace
	limits    modelLimits

	epoch       uint32
	newestGrant map[uint32]uint32 // by epoch: the highest grant number in the log
	lastSession uint64
	nextSub     uint32

	topics      map[string]*modelTopic
	groups      map[string]*modelGroup
	sessions    map[uint64]*modelSession
	waitingPops []*modelPop // oldest first

	// See model_interruptions_test.go.
	crashes     map[modelCrashedJob]modelCrashes
	randomWaits []modelRandomWait // that the test has yet to observe
	cases       []string          // that the test has yet to count

	// dueRefusals has the refusals that waiting pops must get, by request id.
	dueRefusals map[uint64]modelRefusal

	// sent has the results of numbered messages, by producer and sequence. None expires during a history.
	sent map[[2]uint64]protocol.SendResult
	// forgottenUpTo holds the highest forgotten sequence of each producer.
	forgottenUpTo map[uint64]uint64

	stampMs int64 // delay clock of the newest record

	schedule modelSchedule

	leasesPerSession, uniqueKeys int
	shortenedExpiries            int // leases that expired at a deadline which their holders had shortened
	// cursorHasPassed asks the broker whether the cursor of a subscription has passed a message.
	cursorHasPassed func(modelReceipt) bool
	// knowsKey asks the broker whether it has recorded the key of an unfinished message.
	knowsKey func(modelReceipt) bool
	// isConnected asks the broker whether a connection that has used a session is still open.
	isConnected func(session uint64) bool
	// machineMs reads the machine's clock, which keeps running while the broker is down.
	machineMs func() int64
}

// modelDisturbance is a condition under which a pop may leave deliverable messages, and take others out of turn.
type modelDisturbance string

const (
	unloadedIndex  modelDisturbance = "an index that is not in memory"
	lostIndexEntry modelDisturbance = "a lost index entry"
	smallRecords   modelDisturbance = "grant records that hold few messages"
)

// These constants mark where the broker differs from the documents. Remove a constant, and the code that it selects,
// when the two agree.
const (
	// A HEARTBEAT reports the leases that expired since the broker started, not since the session began.
	restartResetsLeasesLost = true
	// If the message whose turn it is does not fit into an answer, a smaller one of the same queue may overtake it.
	smallMessageMayOvertake = true
	// The change that restores a lost grant reports a budget that counts from fineMs. Later changes count from nowMs.
	restoredBudgetUsesFineClock = true
)

type modelTopic struct {
	queues [][]modelMessage
	begins []uint64                       // by queue: the topic's limits have removed the messages below this offset
	keys   map[string]protocol.SendResult // by unique key; none expires during a history
	// keyQueues is the topic's original number of queues, which get all messages with a key. routes has each key's
	// queue.
	keyQueues uint16
	routes    map[string]uint16

	uniqueUntil protocol.UniqueUntil
	// levelQueues is the number of queues of each priority, or 0: see model_priority_test.go.
	levelQueues uint16
}

type modelMessage struct {
	id      codec.MessageID
	body    string
	leaseMs int64 // the lease length that the message asks for, or 0
	sentMs  int64 // on the delay clock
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
	formerTotals []modelTotal         // earlier values of MaxTotalMs, oldest first
	fromMs       int64                // the time at which the group starts in a new topic, or 0 for the first message
	keys         modelKeys
}

// modelTotal is the MaxTotalMs that applies to the grants up to a token.
type modelTotal struct{ token, ms uint64 }

// modelSub is a subscription: the progress of one group in one topic.
type modelSub struct {
	id      uint32 // changes when the topic is purged
	starts  []uint64
	cursors map[uint16]uint64          // by queue: the broker's cursor when it was last idle
	entries map[modelPlace]*modelEntry // of all messages that are not new
	results map[modelPlace]string      // see model_results_test.go

	// See model_moves_test.go.
	filter   []string            // an empty filter accepts every tag
	skipped  map[modelPlace]bool // messages that an earlier filter has skipped
	voidUpTo map[uint16]uint64   // by queue: a reset has invalidated the receipts up to this token

	sessionLostMs int64 // when a session with leases of the subscription last expired

	// The following fields say whose turn it is. A restart resets them.
	nextQueue   int             // the next answer begins with this queue, or with the first later one that has a message
	turnUnknown bool            // a full record may have advanced nextQueue
	newFirst    map[uint16]bool // by queue: the next answer begins with a new message, if there is one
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
	token   uint64 // of the latest grant
	session uint64 // that got the latest grant
	// endMs is when the lease ends, or when a requeued message becomes ready.
	endMs int64
	// grantedMs is when the lease began. It is exact for a grant since the last restart, and otherwise equals sinceMs.
	grantedMs int64
	// sinceMs is when the message entered its state.
	sinceMs       int64
	readyEvent    int             // if requeued: the event that made it ready, or 0 while it is retrying
	endReason     protocol.Reason // if requeued or dead: EXPIRED, RELEASED, or the reason why its session ended
	remembered    bool            // if finished: the broker remembers how and when
	restored      bool            // the receipt of a grant that a crash lost has created the entry
	ordinal       uint32          // the number of changes to the latest grant
	lastChange    modelChange     // what the last of those changes did; all earlier ones moved the deadline
	renewals      int             // how many of those changes used a renewal
	counts        modelCounts
	totalMs       uint64 // the limit on the latest grant and its renewals together, or 0
	unseen        bool   // if requeued: its latest grant does not count, and it keeps its place in the queue
	grants        int    // including those that do not count as attempts
	discarded     bool   // if finished: without an ack
	removed       bool   // if finished: by a limit of the topic
	dropped       bool   // if discarded: as a dead letter
	retried       bool   // the topic's limits keep it, as they keep a retried dead letter
	wasDead       bool   // it was retried as a dead letter, so it has no start deadline
	checkpoint    []byte
	savedEpoch    uint32 // in which it got its checkpoint
	lostWith      []byte // its checkpoint at its latest session loss
	revoked       bool   // if requeued: an operator or the broker has released its lease
	stalled       bool   // if revoked: because its handler was stalled
	shortened     bool   // if leased: its holder has made the deadline earlier
	cancelled     bool   // if leased: the message finishes when the lease ends
	hasKey        bool   // the broker has recorded its key; observed only after a change of the key rules
	predatesOrder bool   // it was unsettled when its group became ordered
	workerLost    bool   // its last attempt ended with its session, or expired while the session was absent
}

// modelChange is the kind of a change. A repeated change must be of the same kind.
type modelChange int

const (
	modelNewEnd modelChange = iota // moves the deadline later or earlier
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
	endReason       protocol.Reason // NONE while the session is live
	endedMs         int64
	seenMs          int64 // time of its latest request
	silentTicks     int
	expiredLeases   uint32
	slots           map[uint8]*modelSlot
	stalls          modelStalls
}

// modelSlot is the state of one pop slot of a session.
type modelSlot struct {
	seen     uint64 // the latest sequence since the broker started
	sequence uint64 // the latest sequence that got a grant; token and topic belong to that grant
	token    uint64
	topic    string
	purged   bool // the topic was purged since that grant
}

// modelReceipt is the content of a receipt. The test maps the broker's opaque receipts to these.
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
	prefetch             int // the part of max that would wait for a handler
	maxBytes             int
	leaseMs              int64
	dueMs                int64
	slot                 uint8
	sequence             uint64
	immediate            bool // it has no await time, and waits only for its turn among other pops
	usesDefaultLease     bool // the pop names no invisible time
	acceptsShorterLeases bool // its client accepts leases that are shorter than the group's
	withdrawn            bool // a filter change, a purge or a stalled handler may end it with EMPTY at once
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
		forgottenUpTo: map[uint64]uint64{}, crashes: map[modelCrashedJob]modelCrashes{},
	}
}

// Sending

// unstoredResult returns the result of a message that must not be stored, because it is a duplicate or because there
// are too many unique keys. A topic may have only as many unique keys as are still free. ok is false for any other
// message.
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

// touchSession returns the session that a request names and notes that it is alive, or returns the request's refusal.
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

// register starts a session, or finds the one that the same nonce has started. It fences another live session of the
// consumer id. If the request names a different previous session, it is refused instead. The caller fills in Reclaimed.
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

// unregister ends a session gracefully. A repeated request succeeds too.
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

// endSession requeues the leases of a session, and refuses its waiting pops. Unless the session has unregistered, each
// lease counts as a session loss. A message backs off from its second loss on.
func (m *model) endSession(s *modelSession, why protocol.Reason) {
	m.stopHandlersOf(s, why)
	s.endReason, s.endedMs, s.slots = why, m.nowMs, nil
	g := m.groups[s.group]
	g.version++
	alone := m.runsAlone(s.id)
	for _, sub := range g.subs {
		for at, e := range sub.entries {
			if e.state != modelLeased || e.session != s.id {
				continue
			}
			if why == protocol.ReasonSessionExpired {
				sub.sessionLostMs = m.nowMs
			}
			job, atMs := modelCrashedJob{sub.id, at}, m.nowMs
			if why != protocol.ReasonSessionLeft {
				m.noteCrash(job, e)
				if e.counts.losses > 0 {
					atMs += g.backOffMs(e.counts.losses)
				}
				if g.countLoss(e, alone) {
					m.makeDead(e, why)
					delete(m.crashes, job)
					e.workerLost = true
					continue
				}
			}
			m.requeue(e, why, m.readyAfterCrash(job, e, atMs))
			e.workerLost = true
		}
	}
	_, refusal := m.touchSession(s.id)
	m.refuseWaitingPops(refusal, func(p *modelPop) bool { return p.session == s.id })
}

// refuseWaitingPops notes the refusal that the selected waiting pops must get.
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

// tick advances the lease clock. It first ends the expired leases, whose messages wait for a second unless their
// holders had shortened them. It then ends the sessions that have been silent beyond their timeout for three ticks in a
// row.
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
			for at, e := range sub.entries {
				switch {
				case e.state == modelRequeued && e.readyEvent == 0 && e.endMs <= nowMs:
					e.readyEvent = m.event
				case e.state == modelLeased && e.endMs <= nowMs:
					m.sessions[e.session].expiredLeases++
					job, absent := modelCrashedJob{sub.id, at}, m.isAbsent(e.session)
					if absent {
						m.noteCrash(job, e)
					} else {
						e.counts.expiries++
					}
					if absent && g.countLoss(e, alone[e.session]) ||
						!absent && reachesLimit(e.counts.expiries, g.rules.MaxExpiries) {
						m.makeDead(e, protocol.ReasonExpired)
						if e.workerLost = absent; absent {
							delete(m.crashes, job)
						}
						continue
					}
					visibleMs := e.endMs + 1000
					if e.shortened {
						m.shortenedExpiries++
						visibleMs = e.endMs
					}
					if 3*(m.fineMs-m.sessions[e.session].seenMs) >= 4*int64(g.rules.HeartbeatMs) { // a missed heartbeat
						visibleMs = e.endMs
					}
					if absent {
						visibleMs = m.readyAfterCrash(job, e, visibleMs)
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

// Restarts

// restart changes the model as a recovery changes the broker. Leases and back-offs continue on a clock that resumes
// from the latest record. Each session gets a full timeout, and waiting pops are gone.
func (m *model) restart(nowMs int64, epoch uint32) {
	m.nowMs, m.fineMs, m.epoch = nowMs, nowMs, epoch
	m.tickedMs, m.outages = m.machineMs(), nil
	m.crashes, m.randomWaits, m.cases = map[modelCrashedJob]modelCrashes{}, nil, nil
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
				e.grantedMs = e.sinceMs
				if e.state == modelRequeued && e.endMs > e.sinceMs {
					e.readyEvent = 0 // no record says that a back-off has ended, so the next tick finds out again
				}
			}
		}
	}
}

// clone returns a copy of the state that the log preserves.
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
