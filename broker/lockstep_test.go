package broker

import (
	"cmp"
	"flag"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/journal"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

var seedFlag = flag.Uint64("seed", 0, "seed of the random histories, as a failed run has printed it")

// TestLockstep runs random histories through the engine and through the model of the lease rules
// (model_test.go), holds every answer of one against the other, and then the two states.
//
// Several histories, one after the other, share an engine, with topics and groups of their own: opening one takes
// longer than a history. A seed repeats all histories of one engine.
func TestLockstep(t *testing.T) {
	engines := testsize.Choose(4, 20, 100)
	if *seedFlag != 0 {
		engines = 1
	}
	seed := cmp.Or(*seedFlag, testsize.Seed())
	var met metTrials
	run := func(t *testing.T, i int) {
		d := newLockstep(t, seed+uint64(i))
		for range 10 {
			d.history()
		}
		d.close()
		met.add(d.met)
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
	defer met.log(t)
	if engines < 100 {
		return
	}
	met.need(t, 20*engines, func(i int) { run(t, engines+i) },
		"a send repeated or refused: OK", "a send repeated or refused: SEQ_TOO_OLD",
		"a pop repeated", "a pop that waited OK", "a pop that waited EMPTY", "a pop that waited SUPERSEDED NONE",
		"a pop that waited SESSION_NOT_FOUND SESSION_EXPIRED", "a receipt reclaimed OK NONE", "late ack",
		"ack of a grant lost in a crash", "change of a grant lost in a crash", "change of an entry RENEW_LIMIT NONE",
		"change of an entry STALE ORDINAL", "pop LIMIT_EXCEEDED NONE", "restarts that lost something", "messages kept that nobody was given", "messages removed that were not read", "messages removed that waited", "messages removed that are held",
		"resets", "resets that void leases", "filters changed", "pop FILTER_CONFLICT NONE", "groups that begin elsewhere",
		"RETRY_DEAD", "DROP_DEAD", "cancels", "CHANGE_LEASE OK", "CHANGE_LEASE NOT_LEASED", "CHANGE_LEASE RENEW_LIMIT",
		"leases longer than the group's", "leases shorter than the group's", "leases that ended when their holders had said",
		"ticks skipped: true", "ticks skipped: false", "ticks missed", "ticks taken back: true",
		"keys until started, taken true", "keys until started, taken false",
		"keys freed by a deadline, taken until then: true", "keys freed by a deadline, taken until then: false",
		"schedule pause", "schedule resume", "schedule run",
		"keys until ended, taken true", "keys until ended, taken false",
		"topics with priorities", "streaks of pops with priorities", "streaks of a busy key", "fair groups", "rates of groups changed",
		"CHANGE_OPEN 1", "CHANGE_OPEN 2", "CHANGE_OPEN 3", "early retries of jobs that are ready",
		"cancellations that a reset keeps", "backlogs held up by suspects",
		"leases of stalled handlers released", "reports that are ignored", "ending 1", "ending 2", "ending 3", "ending 5", "ending 6",
		"jobs with a result: true", "jobs with a result: false",
		"purges", "fences", "keys held for handlers that are stopping",
		"keys that are paused", "limits of keys", "limits of keys that go", "pops that find keys at their rate",
		"suspects granted", "queues added", "messages in queues that were added", "messages whose key stays in its queue",
		"checkpoint of an entry OK NONE", "a send repeated or refused: OK", "a send repeated or refused: LIMIT_EXCEEDED",
	)
}

// lockstep is one engine, its model, and the clients, which are played by the test.
type lockstep struct {
	*rig
	seed uint64
	rnd  *rand.Rand
	m    *model
	said []string // what has happened, in words

	resultRnd *rand.Rand // decides about results, so that the same seed has the same history with and without them

	conns   []*conn
	clients []*client
	topics  []string
	groups  []string
	tags    []string // of messages
	// receipts is all that were ever seen in this history, means what they stand for.
	receipts []*receipt
	means    map[string]modelReceipt
	bytesOf  map[modelReceipt]string
	parked   []*parked
	// saved is what the log says at some of its ends: where a power loss may cut it.
	saved      []saved
	n          int                 // of the history
	names      int                 // for bodies and nonces
	met        map[string]int      // what has been met how often
	refiltered map[uint32][]uint64 // by subscription id: how far its queues were read when its filter last changed
	gone       map[string]uint64   // what was measured of groups that were deleted since the broker started
	nextSend   *sendChoice         // nil leaves the choice to chance
}

// client is one consumer id and the session that it thinks it has.
type client struct {
	group, consumer string
	session         uint64
	register        protocol.RegisterRequest // its newest
	slots           [3]clientSlot
}

type clientSlot struct {
	sequence uint64
	lost     bool // the answer of the newest sequence
	request  protocol.PopRequest
}

type receipt struct {
	bytes   []byte
	session uint64
	ordinal uint32
}

// parked is a pop that waits, on a connection.
type parked struct {
	p    *modelPop
	c    *conn
	who  *client
	lost bool
}

type saved struct {
	end uint64
	m   *model
}

// quickFS is the machine's file system without the waiting for the disk: a loss of power is played by cutting the log.
type quickFS struct{ mmaplog.FS }

type quickFile struct{ mmaplog.File }

func (f quickFS) OpenFile(name string, flag int, perm fs.FileMode) (mmaplog.File, error) {
	file, err := f.FS.OpenFile(name, flag, perm)
	if err != nil {
		return nil, err
	}
	return quickFile{file}, nil
}

func (quickFS) SyncDir(string) error { return nil }
func (quickFile) Sync() error        { return nil }
func (quickFile) Datasync() error    { return nil }

func newLockstep(t *testing.T, seed uint64) *lockstep {
	d := &lockstep{seed: seed, rnd: rand.New(rand.NewPCG(seed, 3)), m: newModel(), met: map[string]int{}}
	d.resultRnd = rand.New(rand.NewPCG(seed, 4))
	d.m.leasesPerSession, d.m.uniqueKeys = one(d.rnd, 6, 10, 10, 20), one(d.rnd, 10, 1000)
	d.m.machineMs = func() int64 { return d.clock.mono.Milliseconds() }
	d.m.connected = func(session uint64) bool { return d.e.front.IsConnected(session) }
	d.m.remembers = func(r modelReceipt) bool {
		slot, ok := d.e.node.State.Leases.SlotOf(r.sub)
		return ok && d.e.node.State.Leases.Known(slot, r.at.queue, r.at.offset)
	}
	d.m.passed = func(r modelReceipt) bool {
		slot, ok := d.e.node.State.Leases.SlotOf(r.sub)
		return ok && r.at.offset < d.e.node.State.Leases.Position(slot, r.at.queue).Next
	}
	d.rig = newRig(t, func(o *Options) {
		o.SegmentBytes, o.RingBytes, o.Seed, o.FS = 64<<10, 512<<10, seed, quickFS{mmaplog.OS}
		o.Verify = d.rnd.IntN(8) == 0
		o.Limits.MaxBodyBytes, o.Limits.LeasesPerSession, o.Limits.UniqueKeys = 1000, d.m.leasesPerSession, d.m.uniqueKeys
	})
	d.began()
	d.m.tickedMs = d.m.machineMs()
	d.tick(1) // what happens at the lease clock's zero is told without its time
	return d
}

// began is after an engine has started.
func (d *lockstep) began() {
	d.conns = []*conn{d.connect(), d.connect()}
	d.m.epoch = d.e.Epoch()
	if !d.o.Verify {
		d.e.leader().KeepIndexInMemory() // the index stays in memory: its files would be most of the work
	}
	d.say("the broker starts, epoch %d", d.m.epoch)
	d.tick(0)
}

// connect opens a connection. Every other client takes leases that are shorter than the group's.
func (d *lockstep) connect() *conn {
	c := d.dial()
	if d.rnd.IntN(2) == 0 {
		c.hello(protocol.FeatureEndings | protocol.FeatureOwnLengths | protocol.FeatureHoldups | protocol.FeatureAnswered)
	}
	return c
}

func (d *lockstep) close() {
	if err := d.e.Close(); err != nil {
		d.t.Error(err)
	}
	d.e = nil
	if err := os.RemoveAll(d.o.Dir); err != nil {
		d.t.Error(err)
	}
}

func (d *lockstep) say(format string, args ...any) {
	d.said = append(d.said, fmt.Sprintf("%d ms: ", d.m.fineMs)+fmt.Sprintf(format, args...))
}

func (d *lockstep) fail(format string, args ...any) {
	d.t.Helper()
	if err := d.e.Err(); err != nil {
		d.t.Error(err)
	}
	d.t.Fatalf("seed %d, history %d: %s\nwhat had happened:\n%s", d.seed, d.n, fmt.Sprintf(format, args...),
		strings.Join(d.said[max(0, len(d.said)-30):], "\n"))
}

// same holds what the broker says against what it should say.
func (d *lockstep) same(what string, got, want any) {
	if !reflect.DeepEqual(got, want) {
		d.fail("%s:\n got %+v\nwant %+v", what, got, want)
	}
}

// randomHistory is one history, from new topics and groups until they are deleted.
func (d *lockstep) history() {
	d.n++
	d.said = d.said[max(0, len(d.said)-1):]
	d.receipts, d.means, d.bytesOf = nil, map[string]modelReceipt{}, map[modelReceipt]string{}
	d.setUp()
	if d.n%3 == 0 {
		d.stepPriorities(one(d.rnd, d.topics...))
	}
	d.saved = nil
	d.save()
	for range 60 + d.rnd.IntN(90) {
		d.step()
		if d.met["steps"]++; d.met["steps"]%4 == 0 {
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
	d.topics = []string{fmt.Sprintf("one-%d", d.n), fmt.Sprintf("three-%d", d.n)}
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
		name := fmt.Sprintf("g%d-%d", i, d.n)
		rules := protocol.GroupRules{
			InvisibleMs: 2000, MaxInvisibleMs: uint32(one(d.rnd, 5000, 20_000, protocol.MaxInvisibleMs)),
			SessionTimeoutMs: uint32(one(d.rnd, 1500, 4000)), HeartbeatMs: 500,
			MaxRenewals: uint16(one(d.rnd, 1, 3, 3, int(protocol.UnlimitedRenewals))), MaxTotalMs: uint64(one(d.rnd, 0, 0, 6000)),
			BackOff:      one(d.rnd, protocol.BackOffNone, protocol.BackOffFixed, protocol.BackOffFixed, protocol.BackOffLevels),
			BackOffMinMs: uint32(one(d.rnd, 300, 1700)), BackOffMaxMs: 10_000, MaxInFlight: uint32(one(d.rnd, 4, 10_000, 10_000)),
		}.WithDefaults()
		// 0: no limit is named. The broker stores a default then, which is not in force.
		rules.MaxFailures, rules.MaxExpiries, rules.MaxSessionLosses = one[uint8](d.rnd, 0, 0, 1, 2, 4), one[uint8](d.rnd, 0, 0, 2), one[uint8](d.rnd, 0, 0, 2, 3, 3)
		d.someStallRules(&rules)
		byKey := d.rnd.IntN(2) == 0
		if byKey {
			d.someKeyRules(&rules)
		}
		d.conns[0].ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: name, Rules: rules}, nil)
		d.m.groups[name] = &modelGroup{rules: rules, subs: map[string]*modelSub{}, keys: newModelKeys()}
		d.groups = append(d.groups, name)
		if byKey && !d.m.groups[name].byKey() {
			d.limitKey(name, "no message has it", &modelKeyLimit{1, modelNoLimit})
		}
		for j := range 3 {
			d.clients = append(d.clients, &client{group: name, consumer: fmt.Sprintf("c%d", j)})
		}
	}
}

// tearDown ends all sessions and deletes all that the history has made.
func (d *lockstep) tearDown() {
	for _, s := range d.m.sessions {
		if s.ended == protocol.ReasonNone {
			d.conns[0].ok(protocol.OpUnregister, 0, &protocol.UnregisterRequest{Session: s.id}, nil)
		}
	}
	for _, c := range d.conns {
		c.read()
		clear(c.answers)
	}
	d.gone = d.measured(d.groups, d.gone)
	for _, name := range d.groups {
		d.conns[0].ok(protocol.OpDeleteGroup, 0, &protocol.NameRequest{Name: name}, nil)
	}
	for _, name := range d.topics {
		d.conns[0].ok(protocol.OpDeleteTopic, 0, &protocol.NameRequest{Name: name}, nil)
	}
	d.parked = nil
	clear(d.m.sent)
	d.m.schedule = modelSchedule{} // it is deleted with its topic
	d.compareSchedule()
	d.m.topics, d.m.groups = map[string]*modelTopic{}, map[string]*modelGroup{}
	d.m.sessions, d.m.parked, d.m.refused = map[uint64]*modelSession{}, nil, map[uint64]modelRefusal{}
}

func one[T any](rnd *rand.Rand, of ...T) T { return of[rnd.IntN(len(of))] }

func (d *lockstep) step() {
	if d.rnd.IntN(25) == 0 {
		d.stepOperator()
	}
	if d.rnd.IntN(60) == 0 {
		d.stepPriorityOrRate()
	}
	if d.n%2 == 0 && d.rnd.IntN(6) == 0 {
		d.stepSchedule()
	}
	if d.rnd.IntN(100) == 0 {
		d.stepUniqueUntil(one(d.rnd, d.topics...))
	}
	if d.rnd.IntN(40) == 0 {
		d.stepStalled()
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
	case p < 680:
		d.stepKillWorker(one(d.rnd, d.clients...))
	case p < 850:
		d.stepTime()
	case p < 860:
		d.beat(one(d.rnd, d.clients...))
	case p < 866:
		d.stepReset()
	case p < 870:
		d.stepFilter()
	case p < 945:
		d.stepRegister(one(d.rnd, d.clients...))
	case p < 957:
		d.stepUnregister(one(d.rnd, d.clients...))
	case p < 965:
		d.stepBreak()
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
		d.settled() // a waiting pop that the limit on new messages held back can get the kept ones
	case p < 991:
		d.stepHeld(one(d.rnd, d.groups...))
	case p < 993:
		d.stepTotal(one(d.rnd, d.groups...))
	case p < 994:
		d.stepFrom(one(d.rnd, d.groups...))
	case p < 996:
		d.stepLimit(one(d.rnd, d.topics...))
	case p < 998:
		d.stepQueues(one(d.rnd, d.topics...))
	default:
		d.stepCrash()
	}
	if d.rnd.IntN(3) == 0 {
		d.save()
	}
}

// The log, and what comes of itself

// commit waits until the log has written everything and the loop has seen it.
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

// settled waits until the broker has done all that the model says it does by itself: it answers pops that have
// waited. Their answers are held against the model in the order in which they were decided.
func (d *lockstep) settled() {
	for deadline := time.Now().Add(patience); ; d.await() { // parts of the index may have to be loaded
		d.answered()
		late := d.m.overdue()
		if late == nil && len(d.m.refused) == 0 && d.started() && d.noAnswerUnderWay() {
			return
		}
		if time.Now().After(deadline) {
			d.fail("waiting pops that should have been answered: %+v, refused %v", late, d.m.refused)
		}
	}
}

// noAnswerUnderWay reports whether every pop that waits in the model waits in the broker, too. The model cannot always
// tell whether a suspect holds a pop back, and a worker may still be reading the messages of one that was served.
func (d *lockstep) noAnswerUnderWay() bool {
	return d.e.leader().Inspect().Waiting == len(d.m.parked)
}

// awaitDecidedPops waits for the answers of all waiting pops that the broker has decided. They must be checked together,
// because an answer can overtake an earlier grant whose messages a worker is still reading.
func (d *lockstep) awaitDecidedPops() {
	d.until("the answers of waiting pops", func() bool {
		d.commit()
		unanswered := 0
		for _, w := range d.parked {
			if _, ok := w.c.peekAnswer(w.p.request); !ok {
				unanswered++
			}
		}
		return unanswered <= d.e.leader().Inspect().Waiting
	})
}

// answered checks the answers that waiting pops have got.
func (d *lockstep) answered() {
	d.awaitDecidedPops()
	d.answeredIf(func(answer) bool { return true })
}

// grantedBefore takes up the grants to waiting pops that were decided while another pop was under way, and before it.
func (d *lockstep) grantedBefore(got *protocol.PopAnswer) {
	d.awaitDecidedPops()
	d.answeredIf(func(a answer) bool {
		return a.Status == protocol.OK && d.popAnswer(a).Rows[0].Token < got.Rows[0].Token
	})
}

func (d *lockstep) answeredIf(wanted func(answer) bool) {
	type came struct {
		*parked
		a     answer
		pop   protocol.PopAnswer
		token uint64
		// counts is what an EMPTY may tell: it may have been decided before or after each of the grants that came with it, since its session may
		// have been full.
		counts [][2]uint64
		// limitRefusal: a suspect may have held the pop back before one of those grants.
		heldBack bool
	}
	var list []came
	count := func() {
		for i := range list {
			if x := &list[i]; x.a.Status == protocol.Empty {
				leased, waiting := d.m.counts(x.who.group, x.p.topic)
				x.counts = append(x.counts, [2]uint64{leased, waiting})
				x.heldBack = x.heldBack || d.lives(x.p.session) && d.m.mayBeHeldBack(x.p)
			}
		}
	}
	d.parked = slices.DeleteFunc(d.parked, func(w *parked) bool {
		a, ok := w.c.peekAnswer(w.p.request)
		if !ok || !wanted(a) {
			return false
		}
		delete(w.c.answers, w.p.request)
		x := came{parked: w, a: a}
		switch a.Status {
		case protocol.OK:
			x.pop = d.popAnswer(a)
			x.token = x.pop.Rows[0].Token
		case protocol.Empty:
			x.pop = d.popAnswer(a)
			x.token = 1<<64 - 1
		}
		list = append(list, x)
		return true
	})
	slices.SortStableFunc(list, func(a, b came) int { return cmp.Compare(a.token, b.token) })
	count()
	for i := range list {
		x := &list[i]
		if no, ok := d.m.refused[x.p.request]; ok {
			delete(d.m.refused, x.p.request)
			d.refused("a pop that waited", x.a, no)
			continue
		}
		d.say("the pop %d that waited is answered", x.p.request)
		d.m.unpark(x.p)
		switch x.a.Status {
		case protocol.OK:
			if d.m.mayHaveDied(x.p) {
				d.fail("messages for a session that may have died with their holder")
			}
			d.met["a pop that waited OK"]++
			d.granted(x.p, x.who, &x.pop, x.lost)
			count()
		case protocol.Empty:
			if !x.p.asksAgain && !d.m.mayHaveDied(x.p) && (x.p.dueMs > d.m.nowMs || d.m.available(x.p) > 0 && !x.heldBack) {
				d.fail("EMPTY, %d to be had, due at %d", d.m.available(x.p), x.p.dueMs)
			}
			d.met["a pop that waited EMPTY"]++
			if got := [2]uint64{x.pop.Leased, x.pop.Waiting}; !slices.Contains(x.counts, got) {
				d.fail("counts of a pop that waited: %v, want one of %v", got, x.counts)
			}
		default:
			d.fail("a pop that waited is answered %s", x.a.Status)
		}
	}
}

// call sends a request and waits for its answer.
func (d *lockstep) ask(code protocol.Opcode, body interface{ Append([]byte) []byte }) answer {
	return one(d.rnd, d.conns...).call(code, 0, body)
}

// refused holds an answer that refuses a whole request against no; it is false when nothing is to be refused.
func (d *lockstep) refused(what string, a answer, no modelRefusal) bool {
	if no.status == protocol.OK {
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
	d.met[fmt.Sprintf("%s %s %s", what, no.status, no.reason)]++
	if no.status == protocol.Superseded {
		why.Detail = 0
	}
	d.same(what, modelRefusal{a.Status, why.Reason, why.Detail}, no)
	return true
}

// Time

func (d *lockstep) stepTime() {
	if d.rnd.IntN(4) == 0 { // without a tick
		ms := int64(d.rnd.IntN(300))
		d.move(ms)
		d.m.fineMs = min(d.m.fineMs+ms, d.m.nowMs+journal.MaxStepMs)
		return
	}
	longest := int64(one(d.rnd, 20, 250, 250, 700))
	beating := d.rnd.IntN(3) > 0
	for range 1 + d.rnd.IntN(6) {
		if beating {
			for _, x := range d.clients {
				if d.rnd.IntN(3) == 0 {
					d.beat(x)
				}
			}
		}
		d.tick(d.rnd.Int64N(longest))
	}
}

func (d *lockstep) move(ms int64) { d.clock.add(time.Duration(ms) * time.Millisecond) }

// tick moves the clocks by ms, of which the lease clock takes what it may, and ticks.
func (d *lockstep) tick(ms int64) {
	d.move(ms)
	d.e.Tick()
	d.m.tick(min(d.m.fineMs+ms, d.m.nowMs+journal.MaxStepMs))
	d.say("tick %d", d.m.nowMs)
	d.same("the lease clock", d.e.node.Lease.Now(), d.m.nowMs)
	d.met["leases that ended when their holders had said"] += d.m.endedEarly
	d.m.endedEarly = 0
	d.loop.Wake()
	d.m.ticked = true
	d.settled()
	d.m.ticked = false
}

// Losing connections, and the broker

// stepBreak breaks a connection: what waits on it is gone, sessions and leases are not.
func (d *lockstep) stepBreak() {
	i := d.rnd.IntN(len(d.conns))
	c := d.conns[i]
	d.say("a connection breaks")
	c.bye = true // the model does not know which sessions a client's close would make absent
	d.loop.Close(c)
	d.conns[i] = d.connect()
	d.parked = slices.DeleteFunc(d.parked, func(w *parked) bool {
		if w.c == c {
			d.m.unpark(w.p)
			return true
		}
		return false
	})
	d.settled()
}

// save notes what the log says at its end.
func (d *lockstep) save() {
	d.commit()
	if d.rnd.IntN(10) == 0 { // the next start begins with it, and no loss of power takes what lies before
		if _, err := d.e.Snapshot(); err != nil {
			d.fail("no snapshot: %v", err)
		}
		d.met["snapshots"]++
		d.saved = d.saved[:0]
	}
	if d.saved = append(d.saved, saved{d.e.Log().Appended(), d.m.clone()}); len(d.saved) > 12 {
		d.saved = d.saved[1:]
	}
}

// stepCrash kills the broker and starts it again: as a kill does, which loses nothing, or as a loss of power does,
// which takes the newest part of the log. Clients keep what they have.
func (d *lockstep) stepCrash() {
	d.save()
	d.e.Abort()
	d.met["restarts"]++
	before := d.saved[len(d.saved)-1]
	if d.rnd.IntN(2) == 0 {
		before = one(d.rnd, d.saved...)
		(&randomHistory{rig: d.rig}).cut(before.end)
		d.met["restarts that lost something"]++
		d.say("the power is lost, and with it the log behind %d: what was since %d ms", before.end, before.m.nowMs)
	} else {
		d.say("the broker is killed")
	}
	d.parked, d.m, d.gone = nil, before.m.clone(), nil
	d.open()
	d.warm()
	nowMs := d.e.node.Lease.Now()
	if late := d.m.nowMs - nowMs; late < 0 || late >= journal.ClockEveryMs+journal.MaxStepMs && d.m.busy() {
		d.fail("the lease clock goes on at %d", nowMs)
	}
	epoch := max(d.m.epoch+1, uint32(d.clock.wall.Unix()))
	if d.e.Epoch() != epoch {
		d.fail("epoch %d, not %d", d.e.Epoch(), epoch)
	}
	d.m.restart(nowMs, epoch)
	d.began()
	d.saved = nil
	d.save()
}

// warm has the whole index in memory: the model knows no message that is there and has to be loaded first.
func (d *lockstep) warm() {
	resident := func() bool {
		sec := d.e.enter()
		defer sec.Unlock()
		all := true
		for _, slot := range sec.State.Topics.Sorted() {
			for i := range sec.State.Topics.At(slot).Queues {
				q := sec.Index.Queue(sec.State.Topics.At(slot).ID, i)
				for offset := q.Begin(); offset < q.End(); offset += consumequeue.BlockEntries {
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

// busy tells whether something runs by the clock.
func (m *model) busy() bool {
	for _, s := range m.sessions {
		if s.ended == protocol.ReasonNone {
			return true
		}
	}
	return false
}
