package broker

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/protocol"
)

// deployment is the workers of the group g and the topic jobs. Their sessions time out after deployTimeout.
type deployment struct {
	*rig
	c       *conn
	running map[uint64]*protocol.DeclareRequest // nil for a script, which declares nothing
	started int
	// With users, c is the connection of root. conns has those of all users, and userOf the user of each session.
	conns  map[string]*conn
	userOf map[uint64]string
}

const deployTimeout = 10 * time.Second

func newDeployment(t *testing.T, change func(*Options)) *deployment {
	r := newRig(t, change)
	f := &deployment{rig: r, c: r.dialWithFeatures(), running: map[uint64]*protocol.DeclareRequest{}, userOf: map[uint64]string{}}
	f.c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 1}, nil)
	return f
}

// addUsers adds root, and worker with only the rights that the manual gives to a worker.
func (f *deployment) addUsers() {
	f.c.addUser("root")
	f.as("root").addUser("worker", "consume group:g", "consume topic:jobs")
	f.logIn()
}

func (f *deployment) logIn() {
	f.conns = map[string]*conn{"root": f.as("root"), "worker": f.as("worker")}
	f.c = f.conns["root"]
}

// userConn returns the connection of a user, or c for the empty name.
func (f *deployment) userConn(user string) *conn { return cmp.Or(f.conns[user], f.c) }

// code returns a declaration with the task "t", which has the given unique rule and interval unless those are zero.
func (f *deployment) code(rules protocol.GroupRules, unique protocol.UniqueRule, every time.Duration) *protocol.DeclareRequest {
	unique.Declared, unique.Tag = unique != protocol.UniqueRule{}, "t"
	d := &protocol.DeclareRequest{Create: true, Group: "g", Topic: "jobs", Rules: rules.Values(), Tasks: []protocol.UniqueRule{unique}}
	if every != 0 {
		message, _ := (&codec.Message{Tag: "t"}).Append(nil)
		s := protocol.Schedule{Name: "t", Topic: "jobs", EveryMs: uint64(every.Milliseconds()), Message: message}
		d.Schedules = []protocol.TaskSchedule{{Schedule: s}}
	}
	return d
}

func (f *deployment) stating(rules protocol.GroupRules) *protocol.DeclareRequest {
	return f.code(rules, protocol.UniqueRule{}, 0)
}

func (f *deployment) declare(session uint64, d *protocol.DeclareRequest) (a protocol.DeclareAnswer) {
	f.t.Helper()
	if d != nil {
		r := *d
		r.Session = session
		f.userConn(f.userOf[session]).ok(protocol.OpDeclare, 0, &r, &a)
	}
	return a
}

func (f *deployment) start(d *protocol.DeclareRequest) uint64 {
	f.t.Helper()
	return f.startAs("", d)
}

func (f *deployment) startAs(user string, d *protocol.DeclareRequest) uint64 {
	f.t.Helper()
	if d != nil {
		f.userConn(user).ok(protocol.OpDeclare, 0, d, new(protocol.DeclareAnswer))
	}
	f.started++
	session := f.userConn(user).register("g", fmt.Sprint(f.started)).Session
	f.running[session], f.userOf[session] = d, user
	f.declare(session, d)
	return session
}

func (f *deployment) stop(session uint64) {
	delete(f.running, session)
	f.userConn(f.userOf[session]).ok(protocol.OpUnregister, 0, &protocol.UnregisterRequest{Session: session}, nil)
}

func (f *deployment) sessions() []uint64 { return slices.Sorted(maps.Keys(f.running)) }

// wait lets time pass, while the running sessions send their heartbeats.
func (f *deployment) wait(d time.Duration) {
	for ; d > 0; d -= time.Second {
		for _, session := range f.sessions() {
			f.userConn(f.userOf[session]).ok(protocol.OpHeartbeat, 0, &protocol.HeartbeatRequest{Session: session}, nil)
		}
		f.advance(min(d, time.Second))
	}
}

// settle waits until the workers that have stopped no longer count.
func (f *deployment) settle() { f.wait(deployTimeout + 2*time.Second) }

// restartBroker calls check after each of the declarations that follow, which come in the given order.
func (f *deployment) restartBroker(order []uint64, check func()) {
	f.restart()
	if f.conns != nil {
		f.logIn()
	} else {
		f.c = f.dialWithFeatures()
	}
	for _, session := range order {
		f.declare(session, f.running[session])
		check()
	}
}

func (f *deployment) set(rules protocol.GroupRules) {
	f.c.ok(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: rules}, nil)
}

func (f *deployment) handBack(r protocol.HandBackRequest) { f.c.ok(protocol.OpHandBack, 0, &r, nil) }

// enforcedRules returns the rules of the group as SHOW_RULES reports them.
func (f *deployment) enforcedRules() protocol.GroupRules {
	var a protocol.GroupRequest
	f.c.ok(protocol.OpShowRules, 0, &protocol.NameRequest{Name: "g"}, &a)
	return a.Rules
}

// declaredValues is what the versions of the tests differ in.
type declaredValues struct {
	rate     uint32 // per minute
	failures uint8
	unique   protocol.UniqueRule
	every    time.Duration
}

func (f *deployment) values() (v declaredValues) {
	rules := f.groupRules("g")
	v.rate, v.failures = rules.MaxRate*(60_000/rules.RatePerMs), rules.Limits.Failures
	var a protocol.ListUniqueRulesAnswer
	if f.c.ok(protocol.OpListUniqueRules, 0, &protocol.NameRequest{Name: "jobs"}, &a); len(a.Rules) > 0 {
		v.unique = protocol.UniqueRule{Until: a.Rules[0].Until, ForMs: a.Rules[0].ForMs}
	}
	if list := f.c.schedules(); len(list) > 0 {
		v.every = time.Duration(list[0].EveryMs) * time.Millisecond
	}
	return v
}

func (f *deployment) version(v declaredValues) *protocol.DeclareRequest {
	rules := protocol.GroupRules{MaxFailures: v.failures}
	if v.rate != 0 {
		rules.MaxRate, rules.RatePerMs = v.rate, 60_000
	}
	return f.code(rules, v.unique, v.every)
}

func (f *deployment) want(when string, want declaredValues) {
	f.t.Helper()
	if got := f.values(); got != want {
		f.t.Fatalf("%s, the values are %+v, want %+v", when, got, want)
	}
}

var (
	strictVersion = declaredValues{rate: 6, failures: 30, unique: protocol.UniqueRule{ForMs: 86_400_000}, every: time.Hour}
	looseVersion  = declaredValues{rate: 6000, failures: 1, unique: protocol.UniqueRule{Until: protocol.UniqueUntilStarted}, every: 2 * time.Hour}
	bareVersion   = declaredValues{rate: 60, failures: 5}
)

func TestACanaryLoosensNothingAndADeployAndItsRollbackApply(t *testing.T) {
	t.Parallel()
	f := newDeployment(t, nil)
	old := f.start(f.version(strictVersion))
	canary := f.start(f.version(looseVersion))
	if got := f.declare(canary, f.running[canary]).Overrides; len(got) != 3 {
		t.Errorf("the canary is told of these overrides: %+v", got)
	}
	f.settle()
	f.want("beside the canary", strictVersion)
	f.stop(old)
	f.wait(deployTimeout - time.Second)
	f.want("while the old worker may restart", strictVersion)
	f.settle()
	f.want("after the deploy", looseVersion)
	f.stop(canary)
	f.wait(time.Minute)
	f.again(func(when string) {
		f.c = f.dialWithFeatures()
		f.want("without workers, "+when, looseVersion)
	})
	f.start(f.version(strictVersion))
	f.want("after the rollback", strictVersion)
}

func TestARestartOfAllWorkersRemovesNothingWithinTheSessionTimeout(t *testing.T) {
	t.Parallel()
	f := newDeployment(t, nil)
	first := f.start(f.version(strictVersion))
	f.settle()
	f.stop(first)
	f.start(f.version(bareVersion))
	f.want("at first", declaredValues{bareVersion.rate, bareVersion.failures, strictVersion.unique, strictVersion.every})
	f.settle()
	f.want("later", bareVersion)
}

func TestAScriptDoesNotDelayADeploy(t *testing.T) {
	t.Parallel()
	f := newDeployment(t, nil)
	old := f.start(f.version(strictVersion))
	f.start(nil)
	f.start(f.version(bareVersion))
	f.stop(old)
	f.wait(deployTimeout / 2)
	f.stop(f.start(nil))
	f.wait(deployTimeout/2 + time.Second)
	f.want("beside the scripts", bareVersion)
}

func TestNothingIsLoosenedOrRemovedBesideAWorkerThatANewLeaderHasYetToHear(t *testing.T) {
	t.Parallel()
	f := newDeployment(t, nil)
	unheard, other := f.start(f.version(strictVersion)), f.start(f.version(bareVersion))
	f.start(nil)
	f.again(func(when string) {
		f.c = f.dialWithFeatures()
		f.declare(other, f.running[other])
		f.wait(time.Minute)
		f.want("beside the worker, "+when, strictVersion)
	})
	f.stop(unheard)
	f.wait(deployTimeout - time.Second)
	f.want("while the worker may restart", strictVersion)
	f.settle()
	f.want("after it", bareVersion)
}

func TestAfterATimeWithoutWorkersTheFirstToStartRemovesNothingAtOnce(t *testing.T) {
	t.Parallel()
	f := newDeployment(t, nil)
	f.stop(f.start(f.version(strictVersion)))
	f.wait(time.Minute)
	f.start(f.version(bareVersion))
	f.wait(deployTimeout - time.Second)
	f.want("while other workers may start", declaredValues{bareVersion.rate, bareVersion.failures, strictVersion.unique, strictVersion.every})
	f.settle()
	f.want("later", bareVersion)
}

func TestAWorkerGetsItsStricterLimitWhenNoMemoryIsLeftForItsDeclaration(t *testing.T) {
	t.Parallel()
	f := newDeployment(t, nil)
	large := f.version(declaredValues{rate: looseVersion.rate})
	for i := range protocol.MaxDeclaredKeyRules / 2 {
		large.Tasks = append(large.Tasks, protocol.UniqueRule{Tag: fmt.Sprintf("%0250d", i)})
	}
	for i := 0; len(f.declare(0, large).Overrides) == 0; i++ {
		large.Topic = fmt.Sprint("topic-", i)
	}
	large.Rules = f.version(strictVersion).Rules
	if f.start(large); f.values().rate != strictVersion.rate {
		t.Errorf("the rate is %d per minute", f.values().rate)
	}
}

// upgradedWith creates the group as version 0.11 leaves it: a worker has stated limits, and the group now has the given rules.
func (f *deployment) upgradedWith(rules protocol.GroupRules, stated ...codec.Rule) {
	var err error
	f.c.createGroup("g", rules)
	f.e.node.Hold(func(tx *journal.Tx) {
		g, _ := tx.State.Sessions.GroupNamed("g")
		_, err = tx.Write(journal.Need{Bytes: 4096}, func(tx *journal.Tx) {
			tx.Append(&codec.Sources{Group: g.ID})
			tx.Append(&codec.StatedRules{Group: g.ID, Rules: stated})
		})
	})
	if err != nil {
		f.t.Fatal(err)
	}
}

// The limits that a worker of version 0.11 has stated, and how a broker of that version has stored them.
var (
	limitsOf011 = protocol.GroupRules{Ordered: true, MaxKeyRate: 2, MaxRate: 6, RatePerMs: 60_000}
	storedBy011 = []codec.Rule{
		{Number: protocol.RuleWithFlag("ordered").Number, InForce: true, Value: 1},
		{Number: protocol.RuleWithFlag("max-key-rate").Number, InForce: true, Value: 2},
		{Number: protocol.RuleWithFlag("max-rate").Number, InForce: true, Value: 6<<32 | 60_000},
	}
	looserLimits = protocol.GroupRules{Unordered: true, MaxKeyRate: 9, MaxRate: 100, RatePerMs: 1000}
)

func (f *deployment) wantRules(when string, want protocol.GroupRules) {
	f.t.Helper()
	if got := f.groupRules("g").GroupRules; got != want.WithDefaults() {
		f.t.Fatalf("%s, the group has %s, want %s", when, got.Flags(), want.Flags())
	}
}

func TestAnOverrideThatIsRepeatedAfterTheUpgradeSurvivesThatOfTheWorkers(t *testing.T) {
	t.Parallel()
	f := newDeployment(t, nil)
	f.upgradedWith(looserLimits, storedBy011...)
	f.c.stateRules("g", limitsOf011)
	f.wantRules("after the restart of an old worker", looserLimits)
	f.set(looserLimits)
	f.start(f.stating(limitsOf011))
	f.settle()
	f.wantRules("beside an upgraded worker", looserLimits)
}

func TestARollbackToAWorkerOfVersion011RestoresItsLimits(t *testing.T) {
	t.Parallel()
	f := newDeployment(t, nil)
	f.upgradedWith(limitsOf011, storedBy011...)
	f.stop(f.start(f.stating(looserLimits)))
	f.wantRules("after the deploy", looserLimits)
	f.c.stateRules("g", limitsOf011)
	f.wantRules("after the rollback", limitsOf011)
}

func TestAnOperatorsValuesStayUntilTheyAreHandedBack(t *testing.T) {
	t.Parallel()
	f := newDeployment(t, nil)
	d := f.version(strictVersion)
	f.start(d)
	f.set(protocol.GroupRules{MaxRate: looseVersion.rate, MaxFailures: looseVersion.failures})
	f.c.putUniqueRules("jobs", protocol.UniqueRule{Tag: "t", Until: protocol.UniqueUntilStarted})
	f.c.putSchedule(&f.version(looseVersion).Schedules[0].Schedule)
	f.restartBroker(f.sessions(), func() {})
	f.start(d)
	f.c.stateRules("g", protocol.GroupRules{MaxRate: strictVersion.rate, RatePerMs: 60_000})
	f.settle()
	f.want("beside the workers", looseVersion)

	f.handBack(protocol.HandBackRequest{Subject: protocol.SubjectRules, Group: "g", Rules: ^protocol.RuleSet(0)})
	f.handBack(protocol.HandBackRequest{Subject: protocol.SubjectUniqueRule, Topic: "jobs", Name: "t"})
	f.handBack(protocol.HandBackRequest{Subject: protocol.SubjectSchedule, Name: "t"})
	f.want("once they are handed back", strictVersion)
}

func TestADeclarationChangesNothingWithoutTheRightToConsumeAllTopicsOfTheGroup(t *testing.T) {
	t.Parallel()
	f := newDeployment(t, nil)
	f.stop(f.start(f.version(strictVersion)))
	f.c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "secrets", Queues: 1}, nil)
	f.c.ok(protocol.OpSubscribe, 0, &protocol.SubscribeRequest{Group: "g", Topic: "secrets"}, nil)
	f.c.addUser("root")
	f.as("root").addUser("worker", "consume group:g", "consume topic:jobs")
	f.c = f.as("worker")
	f.start(f.version(bareVersion))
	f.settle()
	f.want("beside the worker", strictVersion)
	f.as("root").createGroup("other", protocol.GroupRules{})
	stranger := f.stating(protocol.GroupRules{})
	if stranger.Group = "other"; f.c.call(protocol.OpDeclare, 0, stranger).Status != protocol.NotAllowed {
		t.Error("a declaration is not refused in a group in which its user may not consume")
	}
	for command, d := range map[string]*protocol.DeclareRequest{
		"leasemq group update g --ordered": f.stating(protocol.GroupRules{Ordered: true}),
		"leasemq topic unique jobs":        f.version(looseVersion),
	} {
		if a := f.c.call(protocol.OpDeclare, 0, d); a.Status != protocol.NotAllowed || !strings.Contains(string(a.body), command) {
			t.Errorf("want a refusal with %q, got %s: %q", command, a.Status, a.body)
		}
	}
}

func TestAThousandWorkersThatStartTogetherAppendOnlyThatTheyAreWorkers(t *testing.T) {
	t.Parallel()
	f := newDeployment(t, unverified)
	d := f.version(strictVersion)
	d.Profile = protocol.Profiles[0].Rules.Values()
	appended := func() uint64 {
		e := f.e.enter()
		defer e.Unlock()
		return e.Log.Appended()
	}
	f.declare(0, d)
	var sessions []uint64
	for i := range 1000 {
		sessions = append(sessions, f.c.register("g", fmt.Sprint(i)).Session)
	}
	before := appended()
	for _, session := range sessions {
		f.declare(0, d)
		f.declare(session, d)
		f.declare(session, d)
	}
	const workerRecordBytes = 80
	if n := appended() - before; n != 1000*workerRecordBytes {
		t.Errorf("the declarations have appended %d bytes", n)
	}
	f.want("afterwards", strictVersion)
}

func TestOnlyUniqueUntilEndedSkipsTicks(t *testing.T) {
	t.Parallel()
	for until, sent := range map[protocol.UniqueUntil]uint64{protocol.UniqueUntilEnded: 1, protocol.UniqueUntilStarted: 3, protocol.UniqueUntilWindow: 3} {
		f := newDeployment(t, nil)
		f.start(f.code(protocol.GroupRules{}, protocol.UniqueRule{Until: until, ForMs: 3_600_000}, time.Second))
		f.wait(3 * time.Second)
		if got := f.c.schedules()[0]; got.Sent != sent || got.Skipped != 3-sent {
			t.Errorf("until %s, %d ticks are sent and %d skipped", until, got.Sent, got.Skipped)
		}
	}
}
