package broker

import (
	"cmp"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/protocol"
)

var seedFlag = flag.Uint64("seed", 0, "seed of the random histories, as a failed run has printed it")

var traceFlag = flag.Int("events", 30, "number of events that a failed lockstep test prints")

// TestLockstep runs random histories through the engine and through the model (model_test.go). It compares every
// answer, and regularly compares the two states.
//
// Opening an engine takes longer than a history, so ten histories use one engine in turn, each with its own topics and
// groups. A seed repeats all histories of one engine.
func TestLockstep(t *testing.T) {
	t.Parallel()
	engines := testsize.Choose(4, 6, 100)
	if *seedFlag != 0 {
		engines = 1
	}
	seed := cmp.Or(*seedFlag, testsize.Seed())
	var coverage metTrials
	run := func(t *testing.T, i int) {
		d := newLockstep(t, seed+uint64(i))
		for range 10 {
			d.runHistory()
		}
		d.close()
		coverage.add(d.coverage)
	}
	t.Run("lanes", func(t *testing.T) {
		for lane := range min(engines, 2) {
			t.Run(fmt.Sprint(lane), func(t *testing.T) {
				t.Parallel()
				for i := lane; i < engines; i += 2 {
					run(t, i)
				}
			})
		}
	})
	defer coverage.log(t)
	if engines >= 6 {
		coverage.need(t, 100*engines, func(i int) { run(t, -1-i) }, append(allHoldNames(),
			"members of runs", "acks of runs", "members stored in blocks", "members received in blocks")...)
	}
	if engines < 100 {
		return
	}
	coverage.need(t, 20*engines, func(i int) { run(t, engines+i) },
		"a send repeated or refused: OK", "a send repeated or refused: SEQ_TOO_OLD",
		"a pop repeated", "a pop that waited OK", "a pop that waited EMPTY", "a pop that waited SUPERSEDED NONE",
		"a pop that waited SESSION_NOT_FOUND SESSION_EXPIRED", "a receipt reclaimed OK NONE", "late ack",
		"ack of a grant lost in a crash", "change of a grant lost in a crash", "change of an entry RENEW_LIMIT NONE",
		"change of an entry STALE ORDINAL", "pop LIMIT_EXCEEDED NONE", "restarts that lost something", "unread messages that are kept", "messages removed that were not read", "messages removed that waited", "messages removed that are held",
		"resets", "resets that void leases", "filters changed", "pop FILTER_CONFLICT NONE", "groups that begin elsewhere",
		"RETRY_DEAD", "DROP_DEAD", "cancels", "CHANGE_LEASE OK", "CHANGE_LEASE NOT_LEASED", "CHANGE_LEASE RENEW_LIMIT",
		"leases longer than the group's", "leases shorter than the group's", "shortened leases that expired",
		"ticks skipped: true", "ticks skipped: false", "ticks missed", "ticks taken back: true",
		"keys until started, taken true", "keys until started, taken false",
		"keys freed by a deadline, taken until then: true", "keys freed by a deadline, taken until then: false",
		"schedule pause", "schedule resume", "schedule run",
		"keys until ended, taken true", "keys until ended, taken false",
		"topics with priorities", "streaks of pops with priorities", "streaks of a busy key", "fair groups", "rates of groups changed",
		"CHANGE_OPEN 1", "CHANGE_OPEN 2", "CHANGE_OPEN 3", "early retries of jobs that are ready",
		"cancellations that a reset keeps", "backlogs held up by suspects",
		"backlogs held up by a rate", "backlogs held up by MaxInFlight", "demands that are predicted exactly: false",
		"pops held up by drain", "pops held up by rate", "pops held up by max_in_flight", "pops held up by suspects",
		"pops held up by unsettled", "pops held up by parked", "pops held up by session_leases", "waits that name a holdup",
		"jobs in the state 2", "jobs in the state 3", "jobs in the state 4", "jobs in the state 5", "jobs in the state 6",
		"leases of stalled handlers released", "reports that are ignored", "ending 1", "ending 2", "ending 3", "ending 5", "ending 6",
		"jobs with a result: true", "jobs with a result: false",
		"purges", "fences", "keys held for handlers that are stopping",
		"keys that are paused", "limits of keys", "limits of keys that go", "pops that find keys at their rate",
		"pops that a limit holds back", "a pop that waited LIMIT_EXCEEDED", "pops while keys lag",
		"key rules changed from false to true", "key rules changed from true to false", "key rules changed from true to true",
		"suspects granted", "queues added", "messages in queues that were added", "messages whose key stays in its queue",
		"losses cleared by a checkpoint from before a restart: true", "losses cleared by a checkpoint from before a restart: false",
		"waits after crashes, random: true", "waits after crashes, random: false",
		"checkpoint of an entry OK NONE", "a send repeated or refused: OK", "a send repeated or refused: LIMIT_EXCEEDED",
	)
}

// lockstep has one engine and its model, and plays the clients.
type lockstep struct {
	*rig
	seed  uint64
	rnd   *rand.Rand
	m     *model
	trace []string // the events so far, for the report of a failure

	resultRnd *rand.Rand // decides about results, drains and blocks, so that they do not change the history of a seed

	reporter *conn // has all features, and never pops
	conns    []*conn
	clients  []*client
	topics   []string
	groups   []string
	tags     []string // that the messages of this history may have
	// receipts has all receipts that clients got in this history. The two maps translate between their bytes and
	// content.
	receipts       []*receipt
	receiptByBytes map[string]modelReceipt
	bytesByReceipt map[modelReceipt]string
	waitingPops    []*pendingPop
	// savePoints has the latest positions at which a power loss may cut the log.
	savePoints            []savePoint
	historyNumber         int
	serial                int                 // makes bodies and nonces unique
	coverage              map[string]int      // how often each case has occurred
	cursorsAtFilterChange map[uint32][]uint64 // by subscription id
	deletedMetrics        map[string]uint64   // the counters of the groups that were deleted since the broker started
	nextSend              *sendChoice         // if it is nil, sendTo chooses at random
}

// client is one consumer id. Its session may have ended without its knowledge.
type client struct {
	group, consumer string
	session         uint64
	register        protocol.RegisterRequest // its latest request
	slots           [3]clientSlot
}

type clientSlot struct {
	sequence   uint64
	answerLost bool // the client did not get the answer to that sequence
	request    protocol.PopRequest
}

type receipt struct {
	bytes   []byte
	session uint64
	ordinal uint32
}

// pendingPop is a pop whose answer has yet to be checked.
type pendingPop struct {
	pop        *modelPop
	conn       *conn
	client     *client
	answerLost bool
}

type savePoint struct {
	end   uint64
	model *model
}

func newLockstep(t *testing.T, seed uint64) *lockstep {
	d := &lockstep{seed: seed, rnd: rand.New(rand.NewPCG(seed, 3)), m: newModel(), coverage: map[string]int{}}
	d.resultRnd = rand.New(rand.NewPCG(seed, 4))
	d.m.leasesPerSession, d.m.uniqueKeys = one(d.rnd, 6, 10, 10, 20), one(d.rnd, 10, 1000)
	d.m.machineMs = func() int64 { return d.clock.mono.Milliseconds() }
	d.m.isConnected = func(session uint64) bool { return d.e.front.IsConnected(session) }
	d.m.cursorHasPassed = func(r modelReceipt) bool {
		slot, ok := d.e.node.State.Leases.Subs.SlotOf(r.sub)
		return ok && r.at.offset < d.e.node.State.Leases.Position(slot, r.at.queue).Next
	}
	d.m.knowsKey = func(r modelReceipt) bool {
		slot, ok := d.e.node.State.Leases.Subs.SlotOf(r.sub)
		return ok && d.e.node.State.Leases.KnowsKey(slot, r.at.queue, r.at.offset)
	}
	d.rig = newRig(t, func(o *Options) {
		o.SegmentBytes, o.RingBytes, o.Internal.Seed = 64<<10, 512<<10, seed
		o.Internal.Verify = d.rnd.IntN(8) == 0
		o.Limits.MaxBodyBytes, o.Limits.LeasesPerSession, o.Limits.UniqueKeys = 1000, d.m.leasesPerSession, d.m.uniqueKeys
	})
	d.afterStart()
	d.m.tickedMs = d.m.machineMs()
	d.tick(1) // the broker reports the time 0 as unknown
	return d
}

// afterStart connects to an engine that has just started.
func (d *lockstep) afterStart() {
	d.conns, d.reporter = []*conn{d.connect(), d.connect()}, d.greeted()
	d.m.epoch = d.e.Epoch()
	if !d.o.Internal.Verify {
		d.e.leader().KeepIndexInMemory() // writing its files would be most of the work
	}
	d.logf("the broker starts, epoch %d", d.m.epoch)
	d.tick(0)
}

// connect opens a connection. Half of the connections negotiate the optional features, and most of those send
// blocks.
func (d *lockstep) connect() *conn {
	c := d.dial()
	if d.rnd.IntN(2) == 0 {
		c.hello(protocol.FeatureEndings | protocol.FeatureOwnLengths | protocol.FeatureHoldups | protocol.FeatureAnswered |
			protocol.FeatureRuns)
		c.packing = one(d.resultRnd, nil, &packing{}, &packing{members: 2}, &packing{queues: 3, uncompressed: true})
	}
	return c
}

func (d *lockstep) close() {
	d.coverage["members of runs"] += d.runMembers
	d.coverage["acks of runs"] += d.omittedResults
	d.coverage["members stored in blocks"] += int(d.e.node.Stats.StoredInBlocks.Load())
	d.coverage["members received in blocks"] += d.receivedInBlocks
	d.countHolds()
	if err := d.e.Close(); err != nil {
		d.t.Error(err)
	}
	d.e = nil
	if err := os.RemoveAll(d.o.Dir); err != nil {
		d.t.Error(err)
	}
}

func (d *lockstep) logf(format string, args ...any) {
	d.trace = append(d.trace, fmt.Sprintf("%d ms: ", d.m.fineMs)+fmt.Sprintf(format, args...))
}

func (d *lockstep) fail(format string, args ...any) {
	d.t.Helper()
	if err := d.e.Err(); err != nil {
		d.t.Error(err)
	}
	var groups []string
	for _, name := range slices.Sorted(maps.Keys(d.m.groups)) {
		groups = append(groups, d.m.describe(name))
	}
	d.t.Fatalf("seed %d, history %d: %s\nlimits: %+v\n%slatest events:\n%s", d.seed, d.historyNumber, fmt.Sprintf(format, args...),
		d.m.limits, strings.Join(groups, ""), strings.Join(d.trace[max(0, len(d.trace)-*traceFlag):], "\n"))
}

// wantEqual fails the test unless the broker's value got equals the model's value want.
func (d *lockstep) wantEqual(what string, got, want any) {
	if !reflect.DeepEqual(got, want) {
		d.fail("%s:\n got %+v\nwant %+v", what, got, want)
	}
}

// runHistory creates topics and groups, runs random steps on them, and deletes them.
func (d *lockstep) runHistory() {
	d.historyNumber++
	d.trace = d.trace[max(0, len(d.trace)-1):]
	d.receipts, d.receiptByBytes, d.bytesByReceipt = nil, map[string]modelReceipt{}, map[modelReceipt]string{}
	d.setUp()
	if d.historyNumber%3 == 0 {
		d.stepPriorities(one(d.rnd, d.topics...))
	}
	if d.historyNumber == fairHistory {
		d.stepFairBursts(d.clients[0], d.topics[1])
	}
	d.savePoints = nil
	d.addSavePoint()
	for range 60 + d.rnd.IntN(90) {
		d.step()
		d.compareReports()
		d.checkHoldupsOfWaitingPops()
		if d.coverage["steps"]++; d.coverage["steps"]%4 == 0 {
			d.compare()
			d.compareUniqueKeys()
			d.compareEndings()
			d.compareResults()
		}
	}
	if d.rnd.IntN(4) == 0 {
		d.drain()
	}
	d.compare()
	d.tearDown()
}

func (d *lockstep) setUp() {
	d.chooseLimits()
	d.topics = []string{fmt.Sprintf("one-%d", d.historyNumber), fmt.Sprintf("three-%d", d.historyNumber)}
	for i, queues := range []uint16{1, 3} {
		d.conns[0].ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: d.topics[i], Queues: queues}, nil)
		d.m.topics[d.topics[i]] = &modelTopic{
			queues: make([][]modelMessage, queues), begins: make([]uint64, queues), keys: map[string]protocol.SendResult{},
			keyQueues: queues, routes: map[string]uint16{},
		}
		d.stepUniqueUntil(d.topics[i])
	}
	d.tags = one(d.rnd, []string{""}, []string{"", "a"}, []string{"a", "b", "c"}, []string{"a", "b", "c"})
	d.groups, d.clients = nil, nil
	for i := range 2 {
		name := fmt.Sprintf("g%d-%d", i, d.historyNumber)
		rules := protocol.GroupRules{
			InvisibleMs: 2000, MaxInvisibleMs: uint32(one(d.rnd, 5000, 20_000, protocol.MaxInvisibleMs)),
			SessionTimeoutMs: uint32(one(d.rnd, 1500, 4000)), HeartbeatMs: 500,
			MaxRenewals: uint16(one(d.rnd, 1, 3, 3, int(protocol.UnlimitedRenewals))), MaxTotalMs: uint64(one(d.rnd, 0, 0, 6000)),
			BackOff:      one(d.rnd, protocol.BackOffNone, protocol.BackOffFixed, protocol.BackOffFixed, protocol.BackOffLevels),
			BackOffMinMs: uint32(one(d.rnd, 300, 1700)), BackOffMaxMs: 10_000, MaxInFlight: uint32(one(d.rnd, 2, 4, 10_000, 10_000, 10_000)),
		}.WithDefaults()
		// 0 sets no limit. The broker then stores a default, which is not in force.
		rules.MaxFailures, rules.MaxExpiries, rules.MaxSessionLosses = one[uint8](d.rnd, 0, 0, 1, 2, 4), one[uint8](d.rnd, 0, 0, 2), one[uint8](d.rnd, 0, 0, 2, 3, 3)
		d.chooseStallRules(&rules)
		byKey := d.rnd.IntN(2) == 0
		if d.historyNumber == fairHistory && i == 0 {
			rules.Fair = true
		} else if byKey {
			d.chooseKeyRules(&rules)
			d.chooseRate(&rules)
		}
		d.conns[0].ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: name, Rules: rules}, nil)
		d.m.groups[name] = &modelGroup{rules: rules, subs: map[string]*modelSub{}, keys: newModelKeys()}
		d.groups = append(d.groups, name)
		if byKey && !d.m.groups[name].hasKeyRules() {
			d.limitKey(name, "no message has it", &modelKeyLimit{running: 1, starts: modelNoLimit})
		}
		for j := range 3 {
			d.clients = append(d.clients, &client{group: name, consumer: fmt.Sprintf("c%d", j)})
		}
	}
}

// tearDown ends all sessions, and deletes the topics and groups of the history.
func (d *lockstep) tearDown() {
	for _, s := range d.m.sessions {
		if s.endReason == protocol.ReasonNone {
			d.conns[0].ok(protocol.OpUnregister, 0, &protocol.UnregisterRequest{Session: s.id}, nil)
		}
	}
	for _, c := range d.conns {
		c.read()
		clear(c.answers)
	}
	d.deletedMetrics = d.addGroupMetrics(d.groups, d.deletedMetrics)
	for _, name := range d.groups {
		d.conns[0].ok(protocol.OpDeleteGroup, 0, &protocol.NameRequest{Name: name}, nil)
	}
	for _, name := range d.topics {
		d.conns[0].ok(protocol.OpDeleteTopic, 0, &protocol.NameRequest{Name: name}, nil)
	}
	d.waitingPops = nil
	clear(d.m.sent)
	d.m.schedule = modelSchedule{} // it is deleted with its topic
	d.compareSchedule()
	d.m.topics, d.m.groups = map[string]*modelTopic{}, map[string]*modelGroup{}
	d.m.sessions, d.m.waitingPops, d.m.dueRefusals = map[uint64]*modelSession{}, nil, map[uint64]modelRefusal{}
}

func one[T any](rnd *rand.Rand, of ...T) T { return of[rnd.IntN(len(of))] }

func (d *lockstep) step() {
	if d.rnd.IntN(25) == 0 {
		d.stepOperator()
	}
	if d.rnd.IntN(60) == 0 {
		d.stepPriorityOrRate()
	}
	if d.historyNumber%2 == 0 && d.rnd.IntN(6) == 0 {
		d.stepSchedule()
	}
	if d.rnd.IntN(100) == 0 {
		d.stepUniqueUntil(one(d.rnd, d.topics...))
	}
	if d.rnd.IntN(40) == 0 {
		d.stepStalled()
	}
	if d.resultRnd.IntN(50) == 0 {
		d.stepDrainedPop()
	}
	switch p := d.rnd.IntN(200); {
	case p < 2 && d.historyNumber%2 == 1:
		d.stepKeyRules(one(d.rnd, d.groups...))
	case p < 7:
		d.stepDisturbedPop()
	case p < 14:
		d.stepBurst()
	case p < 18:
		d.stepRetryAheadOfCursor()
	}
	switch p := d.rnd.IntN(1000); {
	case p < 124:
		d.stepSend()
	case p < 130:
		d.stepKeyLimit(one(d.rnd, d.groups...))
	case p < 400:
		d.stepPop()
	case p < 520:
		d.stepAck()
	case p < 650:
		d.stepChange()
	case p < 655:
		d.stepCrashLoop(one(d.rnd, d.clients...))
	case p < 680:
		d.stepKillWorker(one(d.rnd, d.clients...))
	case p < 850:
		d.stepTime()
	case p < 860:
		d.heartbeat(one(d.rnd, d.clients...))
	case p < 866:
		d.stepReset()
	case p < 870:
		d.stepFilter()
	case p < 945:
		d.stepRegister(one(d.rnd, d.clients...))
	case p < 957:
		d.stepUnregister(one(d.rnd, d.clients...))
	case p < 965:
		d.stepDisconnect()
	case p < 971:
		d.stepCheckpoint()
	case p < 977:
		d.stepOpen(one(d.rnd, d.groups...))
	case p < 981:
		d.stepCancel()
	case p < 985:
		d.stepDead(one(d.rnd, d.groups...))
	case p < 989:
		d.stepKeep()
		d.awaitIdle() // an unsettled limit does not apply to the kept messages, so a waiting pop may get them
	case p < 991:
		d.stepChangeLease(one(d.rnd, d.groups...))
	case p < 993:
		d.stepMaxTotal(one(d.rnd, d.groups...))
	case p < 994:
		d.stepFrom(one(d.rnd, d.groups...))
	case p < 996:
		d.stepMaxAge(one(d.rnd, d.topics...))
	case p < 998:
		d.stepQueues(one(d.rnd, d.topics...))
	default:
		d.stepCrash()
	}
	if d.rnd.IntN(3) == 0 {
		d.addSavePoint()
	}
}

// Waiting for the broker

// commit waits until the log has written all records, and the event loop has handled them.
func (d *lockstep) commit() {
	began := time.Now()
	for tries := 0; ; tries++ {
		if d.e.Log().Committed() == d.e.Log().Appended() {
			d.loop.Wake()
			if d.e.Log().Committed() == d.e.Log().Appended() && !d.e.leader().Inspect().WorkLeft {
				return
			}
		}
		if tries < 200 {
			runtime.Gosched()
			continue
		}
		d.e.Log().Kick()
		d.await()
		if time.Since(began) > patience {
			d.fail("the log does not commit (%v)", d.e.Err())
		}
	}
}

// awaitIdle waits until the broker has answered every waiting pop that the model expects it to answer. It checks those
// answers in the order in which the broker decided them.
func (d *lockstep) awaitIdle() {
	d.observeCrashes()
	for deadline := time.Now().Add(patience); ; d.await() { // parts of the index may have to be loaded
		d.checkAnsweredPops()
		late := d.m.overduePop()
		if late == nil && len(d.m.dueRefusals) == 0 && d.noStartSearchRuns() && d.noAnswerUnderWay() {
			d.observe()
			if late = d.m.overduePop(); late == nil {
				return
			}
		}
		if time.Now().After(deadline) {
			d.fail("waiting pops that should have been answered: %+v, refused %v", late, d.m.dueRefusals)
		}
	}
}

// noAnswerUnderWay reports whether every pop that waits in the model waits in the broker, too. The model cannot always
// tell whether a suspect holds a pop back, and a worker may still be reading the messages of one that was served.
func (d *lockstep) noAnswerUnderWay() bool {
	return d.e.leader().Inspect().Waiting == len(d.m.waitingPops)
}

// awaitDecidedPops waits for the answers of all waiting pops that the broker has decided. They must be checked together,
// because an answer can overtake an earlier grant whose messages a worker is still reading.
func (d *lockstep) awaitDecidedPops() {
	d.until("the answers of waiting pops", func() bool {
		d.commit()
		unanswered := 0
		for _, w := range d.waitingPops {
			if _, ok := w.conn.peekAnswer(w.pop.request); !ok {
				unanswered++
			}
		}
		return unanswered <= d.e.leader().Inspect().Waiting
	})
}

// checkAnsweredPops checks the answers that waiting pops have got.
func (d *lockstep) checkAnsweredPops() {
	d.awaitDecidedPops()
	d.checkAnsweredPopsIf(func(answer) bool { return true })
}

// checkEarlierGrants checks the grants to waiting pops that the broker decided before the grant got.
func (d *lockstep) checkEarlierGrants(got *protocol.PopAnswer) {
	d.awaitDecidedPops()
	d.checkAnsweredPopsIf(func(a answer) bool {
		return a.Status == protocol.OK && d.decodePop(a).Rows[0].Token < got.Rows[0].Token
	})
}

func (d *lockstep) checkAnsweredPopsIf(wanted func(answer) bool) {
	type answeredPop struct {
		*pendingPop
		a       answer
		decoded protocol.PopAnswer
		token   uint64
		// counts has the leased and requeued counts that an EMPTY may report. The broker may have decided it before or
		// after each of the grants that arrived with it.
		counts [][2]uint64
		// heldBack says that a suspect or the limit on blocked messages may have held the pop back at one of those times.
		// A later grant to another pop can end either reason.
		heldBack bool
		// mayBeEmpty and mayBeRefused say which of the two statuses fitted the limits at one of those times.
		mayBeEmpty, mayBeRefused bool
	}
	const noToken = 1<<64 - 1 // sorts a pop without messages behind all grants
	var list []answeredPop
	count := func() {
		for i := range list {
			if x := &list[i]; x.token == noToken {
				leased, waiting := d.m.counts(x.client.group, x.pop.topic)
				x.counts = append(x.counts, [2]uint64{leased, waiting})
				x.heldBack = x.heldBack || d.isLive(x.pop.session) &&
					(d.m.mayBeHeldBack(x.pop) || d.m.atBlockedLimit() && d.m.certainCount(x.pop) == 0)
				x.mayBeEmpty = x.mayBeEmpty || !d.m.mustBeRefused(x.pop)
				x.mayBeRefused = x.mayBeRefused || d.m.mayBeRefused(x.pop)
			}
		}
	}
	d.waitingPops = slices.DeleteFunc(d.waitingPops, func(w *pendingPop) bool {
		a, ok := w.conn.peekAnswer(w.pop.request)
		if !ok || !wanted(a) {
			return false
		}
		delete(w.conn.answers, w.pop.request)
		x := answeredPop{pendingPop: w, a: a}
		switch a.Status {
		case protocol.OK:
			x.decoded = d.decodePop(a)
			x.token = x.decoded.Rows[0].Token
		case protocol.Empty:
			x.decoded = d.decodePop(a)
			x.token = noToken
		case protocol.LimitExceeded:
			x.token = noToken
		}
		list = append(list, x)
		return true
	})
	slices.SortStableFunc(list, func(a, b answeredPop) int { return cmp.Compare(a.token, b.token) })
	count()
	for i := range list {
		x := &list[i]
		if refusal, ok := d.m.dueRefusals[x.pop.request]; ok {
			delete(d.m.dueRefusals, x.pop.request)
			d.checkRefusal("a pop that waited", x.a, refusal)
			continue
		}
		d.logf("the pop %d that waited is answered with %s", x.pop.request, x.a.Status)
		d.m.removeWaitingPop(x.pop)
		switch x.a.Status {
		case protocol.OK:
			if d.m.mayHaveDied(x.pop) {
				d.fail("messages for a session that may have died with their holder")
			}
			d.coverage["a pop that waited OK"]++
			d.checkGrant(x.pop, x.client, &x.decoded, x.answerLost)
			count()
		case protocol.Empty, protocol.LimitExceeded:
			if !x.pop.withdrawn && !d.m.mayHaveDied(x.pop) && (x.pop.dueMs > d.m.nowMs && !x.pop.immediate || d.m.certainCount(x.pop) > 0 && !x.heldBack) {
				d.fail("a pop gets nothing although %d messages are ready, or before its end at %d", d.m.certainCount(x.pop), x.pop.dueMs)
			}
			d.coverage["a pop that waited "+x.a.Status.String()]++
			if !x.pop.withdrawn && !d.m.mayHaveDied(x.pop) {
				d.checkLimitStatus(x.a.Status, x.mayBeEmpty, x.mayBeRefused)
			}
			if got := [2]uint64{x.decoded.Leased, x.decoded.Waiting}; x.a.Status == protocol.Empty && !slices.Contains(x.counts, got) {
				d.fail("counts of a pop that waited: %v, want one of %v", got, x.counts)
			}
		default:
			d.fail("a pop that waited is answered %s", x.a.Status)
		}
	}
}

// request sends a request over a random connection, and waits for its answer.
func (d *lockstep) request(code protocol.Opcode, body interface{ Append([]byte) []byte }) answer {
	return one(d.rnd, d.conns...).call(code, 0, body)
}

// checkRefusal compares the status of an answer with the expected refusal, and reports whether one was expected.
func (d *lockstep) checkRefusal(what string, a answer, refusal modelRefusal) bool {
	if refusal.status == protocol.OK {
		if a.Status != protocol.OK && a.Status != protocol.Empty {
			var why protocol.ErrorBody
			_ = why.Decode(a.body)
			d.fail("%s: %s %s", what, a.Status, why.Message)
		}
		return false
	}
	var why protocol.ErrorBody
	if a.Status != protocol.OK && a.Status != protocol.Empty {
		if err := why.Decode(a.body); err != nil {
			d.fail("%s: %v", what, err)
		}
	}
	d.coverage[fmt.Sprintf("%s %s %s", what, refusal.status, refusal.reason)]++
	if refusal.status == protocol.Superseded {
		why.Detail = 0
	}
	d.wantEqual(what, modelRefusal{a.Status, why.Reason, why.Detail}, refusal)
	return true
}

// Time

func (d *lockstep) stepTime() {
	if d.rnd.IntN(4) == 0 { // without a tick
		ms := int64(d.rnd.IntN(300))
		d.moveClock(ms)
		d.m.fineMs = min(d.m.fineMs+ms, d.m.nowMs+journal.MaxStepMs)
		d.logf("time passes without a tick")
		d.demandOf(d.groups[0]) // the reservation for a suspect may have ended, which the broker notices with any request
		d.awaitIdle()
		return
	}
	longest := int64(one(d.rnd, 20, 250, 250, 700))
	heartbeats := d.rnd.IntN(3) > 0
	for range 1 + d.rnd.IntN(6) {
		if heartbeats {
			for _, x := range d.clients {
				if d.rnd.IntN(3) == 0 {
					d.heartbeat(x)
				}
			}
		}
		d.tick(d.rnd.Int64N(longest))
	}
}

func (d *lockstep) moveClock(ms int64) { d.clock.add(time.Duration(ms) * time.Millisecond) }

// tick moves the clocks by ms and runs a tick. The lease clock advances by at most journal.MaxStepMs.
func (d *lockstep) tick(ms int64) {
	d.moveClock(ms)
	d.e.Tick()
	d.m.tick(min(d.m.fineMs+ms, d.m.nowMs+journal.MaxStepMs))
	d.logf("tick %d", d.m.nowMs)
	d.wantEqual("the lease clock", d.e.node.Lease.Now(), d.m.nowMs)
	d.coverage["shortened leases that expired"] += d.m.shortenedExpiries
	d.m.shortenedExpiries = 0
	d.loop.Wake()
	d.m.justTicked = true
	d.awaitIdle()
	d.m.justTicked = false
}

// Broken connections and crashes

// stepDisconnect breaks a connection, which ends its waiting pops, but no session or lease.
func (d *lockstep) stepDisconnect() {
	i := d.rnd.IntN(len(d.conns))
	c := d.conns[i]
	d.logf("a connection breaks")
	c.bye = true // the model does not know which sessions a client's close would make absent
	d.loop.Close(c)
	d.conns[i] = d.connect()
	d.waitingPops = slices.DeleteFunc(d.waitingPops, func(w *pendingPop) bool {
		if w.conn == c {
			d.m.removeWaitingPop(w.pop)
			return true
		}
		return false
	})
	d.awaitIdle()
}

// addSavePoint remembers the end of the log together with a copy of the model.
func (d *lockstep) addSavePoint() {
	d.commit()
	if d.rnd.IntN(10) == 0 { // the next recovery begins at a snapshot, so no power loss may cut the log before it
		if _, err := d.e.Snapshot(); err != nil {
			d.fail("no snapshot: %v", err)
		}
		d.coverage["snapshots"]++
		d.savePoints = d.savePoints[:0]
	}
	if d.savePoints = append(d.savePoints, savePoint{d.e.Log().Appended(), d.m.clone()}); len(d.savePoints) > 12 {
		d.savePoints = d.savePoints[1:]
	}
}

// stepCrash restarts the broker after a kill, which loses nothing, or after a power loss, which loses the end of the
// log. The clients keep their sessions and receipts.
func (d *lockstep) stepCrash() {
	d.addSavePoint()
	d.compareCounters()
	d.countHolds()
	d.e.Abort()
	d.coverage["restarts"]++
	before := d.savePoints[len(d.savePoints)-1]
	if d.rnd.IntN(2) == 0 {
		before = one(d.rnd, d.savePoints...)
		(&randomHistory{rig: d.rig}).cut(before.end)
		d.coverage["restarts that lost something"]++
		d.logf("the power is lost, and with it the log behind %d: what was since %d ms", before.end, before.model.nowMs)
	} else {
		d.logf("the broker is killed")
	}
	d.waitingPops, d.m, d.deletedMetrics = nil, before.model.clone(), nil
	d.open()
	d.loadIndex()
	nowMs := d.e.node.Lease.Now()
	if late := d.m.nowMs - nowMs; late < 0 || late >= journal.ClockEveryMs+journal.MaxStepMs && d.m.hasLiveSession() {
		d.fail("the lease clock goes on at %d", nowMs)
	}
	epoch := max(d.m.epoch+1, uint32(d.clock.wall.Unix()))
	if d.e.Epoch() != epoch {
		d.fail("epoch %d, not %d", d.e.Epoch(), epoch)
	}
	d.m.restart(nowMs, epoch)
	d.afterStart()
	d.savePoints = nil
	d.addSavePoint()
}

// loadIndex waits until the whole index is in memory. Only stepDisturbedPop expects a pop to wait for the index.
func (d *lockstep) loadIndex() {
	resident := func() bool {
		sec := d.e.enter()
		defer sec.Unlock()
		all := true
		for _, slot := range sec.State.Topics.Sorted() {
			for i := range sec.State.Topics.At(slot).Queues {
				q := sec.Index.Queue(sec.State.Topics.At(slot).ID, i)
				for offset := q.Begin(); offset < q.End(); offset += consumequeue.BlockEntries - offset%consumequeue.BlockEntries {
					_, ok := q.Block(offset)
					all = all && ok
				}
			}
		}
		return all
	}
	for began := time.Now(); !resident(); d.await() {
		if time.Since(began) > patience {
			d.fail("the index is not loaded")
		}
	}
}

// hasLiveSession reports whether any session is live, in which case the broker records its clock regularly.
func (m *model) hasLiveSession() bool {
	for _, s := range m.sessions {
		if s.endReason == protocol.ReasonNone {
			return true
		}
	}
	return false
}
