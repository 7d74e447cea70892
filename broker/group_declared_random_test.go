package broker

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/protocol"
)

// release is a version of a worker's code, and the user with which it is deployed.
type release struct {
	declaredValues
	others      protocol.GroupRules // further rules that it states
	profile     protocol.GroupRules
	minFailures uint8
	user        string
}

func releases() []release {
	jobs, events := protocol.Profiles[0].Rules, protocol.Profiles[1].Rules
	jobs.HeartbeatMs, jobs.SessionTimeoutMs = 0, 0 // all sessions have deployTimeout
	canary := protocol.GroupRules{MaxTotalMs: 3000, MaxPerKey: 2, Fair: true, BackOff: protocol.BackOffFixed, BackOffMaxMs: 500}
	return []release{
		{declaredValues: strictVersion, profile: jobs, user: "root"},
		{declaredValues: looseVersion, profile: jobs, user: "root"},
		{declaredValues: bareVersion, profile: events, user: "root"},
		{declaredValues: bareVersion, profile: jobs, others: canary, user: "root"},
		{declaredValues: bareVersion, profile: jobs, others: canary, user: "worker"},
		{profile: jobs, user: "root"},
		{profile: jobs, user: "worker"},
		{profile: events, minFailures: 41, user: "worker"},
	}
}

// randomDeploys is a deployment with the users root and worker, in which the group exists.
type randomDeploys struct {
	*deployment
	releaseOf  map[uint64]release // by session; the zero value for a script
	operator   protocol.GroupRules
	overridden map[uint32]bool // rates that the operator may have overridden
}

func newRandomDeploys(t *testing.T) *randomDeploys {
	f := newDeployment(t, nil)
	f.c.createGroup("g", protocol.GroupRules{})
	f.addUsers()
	return &randomDeploys{deployment: f, releaseOf: map[uint64]release{}, overridden: map[uint32]bool{}}
}

// deploy starts a worker, and reports whether the broker has accepted it.
func (f *randomDeploys) deploy(r release) bool {
	d := f.version(r.declaredValues)
	d.Rules, d.Profile, d.MinFailures = append(d.Rules, r.others.Values()...), r.profile.Values(), r.minFailures
	if f.userConn(r.user).call(protocol.OpDeclare, 0, d).Status == protocol.NotAllowed {
		if r.user == "root" || f.operator.MaxRate == 0 {
			f.t.Fatalf("%+v is refused, although it states no stricter limit than an operator", r)
		}
		return false
	}
	f.releaseOf[f.startAs(r.user, d)] = r
	return true
}

// check verifies what must hold at any time.
func (f *randomDeploys) check() {
	f.t.Helper()
	got := f.values()
	for session := range f.running {
		r := f.releaseOf[session]
		if r.rate != 0 && (got.rate == 0 || got.rate > r.rate && !f.overridden[r.rate]) ||
			f.operator.MaxFailures == 0 && got.failures < max(r.failures, r.minFailures) {
			f.t.Fatalf("%+v is less safe than the values of a live worker, %+v", got, r)
		}
		if r.declaredValues == strictVersion && got.unique != r.unique || r.every != 0 && (got.every == 0 || got.unique == protocol.UniqueRule{}) {
			f.t.Fatalf("%+v lacks what a live worker declares, %+v", got, r)
		}
	}
	if f.operator.MaxRate != 0 && (got.failures != f.operator.MaxFailures || got.rate == 0 || got.rate > f.operator.MaxRate) {
		f.t.Fatalf("%+v overrides the operator's %s", got, f.operator.Flags())
	}
}

func (f *randomDeploys) step(rnd *rand.Rand) {
	all, sessions := releases(), f.sessions()
	rnd.Shuffle(len(sessions), func(i, j int) { sessions[i], sessions[j] = sessions[j], sessions[i] })
	switch event := rnd.IntN(13); {
	case event < 3 || len(sessions) == 0:
		f.deploy(all[rnd.IntN(len(all))])
	case event == 3:
		f.startAs("worker", nil)
	case event < 6:
		f.stop(sessions[0])
	case event == 6:
		delete(f.running, sessions[0]) // it is killed, and its session expires
	case event == 7:
		f.restartBroker(sessions, f.check)
	case event == 8 && f.running[sessions[0]] != nil:
		f.wait(3 * deployTimeout) // for the sessions of killed workers, too
		before := f.values()
		f.stop(sessions[0])
		f.wait(time.Duration(rnd.IntN(9)) * time.Second)
		f.want("while a worker restarts", before)
		f.deploy(f.releaseOf[sessions[0]])
		f.want("after a worker's restart", before)
	case event == 9:
		f.operator = protocol.GroupRules{MaxRate: 600, RatePerMs: 60_000, MaxFailures: 7}
		f.set(f.operator)
		for _, r := range f.releaseOf { // a worker that has ended may still count
			f.overridden[r.rate] = true
		}
	case event == 10:
		f.handBack(protocol.HandBackRequest{Subject: protocol.SubjectRules, Group: "g", Rules: ^protocol.RuleSet(0)})
		f.operator, f.overridden = protocol.GroupRules{}, map[uint32]bool{}
		f.deploy(all[0]) // a value that is handed back stays until a worker states the rule
	default:
		f.wait(time.Duration(rnd.IntN(15)) * time.Second)
	}
	f.check()
}

// leaveOnly deploys a release, stops all other workers, and waits for one session timeout. Scripts go on.
func (f *randomDeploys) leaveOnly(r release) bool {
	f.wait(deployTimeout + time.Second) // killed workers end with their sessions
	others := f.sessions()
	if !f.deploy(r) {
		return false
	}
	for _, session := range others {
		if f.running[session] != nil {
			f.stop(session)
		}
	}
	f.wait(deployTimeout + time.Second)
	f.check()
	return true
}

func TestValuesFollowTheRunningWorkersInAnyOrderOfEvents(t *testing.T) {
	t.Parallel()
	rnd, all := testsize.Rand(t), releases()
	for round := range testsize.Choose(len(all), 2*len(all), 50*len(all)) {
		f, last := newRandomDeploys(t), all[round%len(all)]
		for range 40 {
			f.step(rnd)
		}
		if !f.leaveOnly(last) {
			continue
		}

		fresh := newRandomDeploys(t)
		fresh.deploy(last)
		if f.operator.MaxRate != 0 {
			fresh.set(f.operator)
		}
		got, want := f.enforcedRules(), fresh.enforcedRules()
		if f.operator.MaxRate != 0 && last.rate != 0 && got.MaxRate == last.rate {
			want.MaxRate = min(last.rate, want.MaxRate) // a worker has newly stated this rate after the operator
		}
		if got != want {
			t.Fatalf("with only %+v, the group has %s, and a new group %s", last, got.Flags(), want.Flags())
		}
		if got, want := f.values(), fresh.values(); last.user == "root" && (got.unique != want.unique || got.every != want.every) {
			t.Fatalf("with only %+v, the task has %+v, and in a new topic %+v", last, got, want)
		}
	}
}
