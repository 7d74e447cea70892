package declarations

import (
	"fmt"
	"slices"
	"testing"

	"github.com/leasemq/leasemq/broker/internal/declared"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/actionlog"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

const (
	groupID, topicID = 1, 1
	timeoutMs        = 10_000
)

// world is the state of a broker with one group and one topic. It implements Log, Names and Admin.
type world struct {
	*Declarations
	t       *testing.T
	st      *state.State
	nowMs   int64
	isFull  bool // the log has no room
	actions []string
}

// noSchedules serves tasks that have no schedule. The methods that no test needs panic.
type noSchedules struct{ Schedules }

func (noSchedules) OfTasks(uint32, string) func(string) *state.Schedule {
	return func(string) *state.Schedule { return nil }
}

func newWorld(t *testing.T) *world {
	w := &world{t: t, st: state.New(1<<20, func(what string) { t.Error(what) })}
	w.elect()
	w.Append(&codec.Topic{Op: codec.OpCreate, ID: topicID, Queues: 1, Name: []byte("jobs")})
	w.CreateGroup("g", protocol.GroupRules{SessionTimeoutMs: timeoutMs})
	return w
}

// elect replaces the leader, and so forgets all claims.
func (w *world) elect() {
	w.Declarations = New(Options{
		State: w.st, Log: w, Names: w, Admin: w, Schedules: noSchedules{}, EntriesHandled: new(int),
	})
	w.TakeOver(w.nowMs)
}

func (w *world) NowMs() int64                               { return w.nowMs }
func (w *world) Format() uint32                             { return codec.NewestFormat }
func (w *world) Admit(int) error                            { return nil }
func (w *world) NoteAction(x *actionlog.Entry)              { w.actions = append(w.actions, x.Action) }
func (w *world) CheckStated(*protocol.GroupRules) error     { return nil }
func (w *world) CreateTopic(*request.Request, string, bool) {}
func (w *world) AdmitUniqueRule(uint32, string) error       { return nil }

func (w *world) TryWrite(_ int, write func()) bool {
	if !w.isFull {
		write()
	}
	return !w.isFull
}

func (w *world) Append(rec codec.StateRecord) {
	if err := w.st.Change(&codec.Header{Epoch: 1, LeaseMs: w.nowMs}, rec); err != nil {
		w.t.Fatal(err)
	}
}

func (w *world) Group(_ *request.Request, name string) (heartbeat.Group, bool) {
	return w.st.Sessions.GroupNamed(name)
}

func (w *world) LiveSession(_ *request.Request, id uint64) (heartbeat.Session, bool) {
	return w.st.Sessions.Session(id)
}

func (w *world) CreateGroup(name string, rules protocol.GroupRules) error {
	w.Append(heartbeat.GroupRecord(codec.OpCreate, groupID, name, new(rules.WithDefaults()), rules.Names()))
	sources := declared.NewGroup(w.RulesOf(groupID).Rules)
	sources.Name(0, rules.Names())
	w.StoreSources(groupID, &sources)
	return nil
}

func (w *world) ReplaceRules(g *heartbeat.Group, rules protocol.GroupRules, set protocol.RuleSet) {
	w.Append(heartbeat.GroupRecord(codec.OpUpdate, g.ID, "g", &rules, g.Rules.InForce|set))
}

func (w *world) Subscribe(group, _ uint32, filter, starts []uint64) (lease.Sub, error) {
	w.Append(&codec.Subscribe{Sub: w.st.Leases.Subs.NextID(), Group: group, Topic: topicID, Filter: filter, Starts: starts})
	sub, _ := w.st.Leases.Find(group, topicID)
	return sub, nil
}

func (w *world) ReplaceFilter(sub *lease.Sub, filter []uint64) {
	w.Append(&codec.Filter{Sub: sub.ID, Filter: filter})
}

// client is the sender of all requests. The methods that no test needs panic.
type client struct{ request.Client }

func (client) NewAction(name string) *actionlog.Entry { return &actionlog.Entry{Action: name} }

func (w *world) declare(session uint64, r protocol.DeclareRequest) *request.Request {
	w.t.Helper()
	o := &request.Request{Client: client{}}
	r.Session, r.Group, r.Topic = session, "g", "jobs"
	if err := Read(o, r.Append(nil)); err != nil {
		w.t.Fatal(err)
	}
	w.Declare(o)
	return o
}

// start starts a worker, and returns its session.
func (w *world) start(r protocol.DeclareRequest) uint64 {
	w.t.Helper()
	id := w.st.Sessions.NextSessionID(1)
	w.Append(&codec.SessionStart{Session: id, Group: groupID, ConsumerID: fmt.Append(nil, id)})
	if o := w.declare(id, r); o.Status != protocol.OK {
		w.t.Fatal(o.Why.Message)
	}
	return id
}

func (w *world) stop(id uint64) {
	s, _ := w.st.Sessions.Session(id)
	w.Append(&codec.SessionEnd{Session: id, Cause: codec.EndFenced})
	w.SessionEnded(&s, w.nowMs)
}

func (w *world) advance(ms int64) {
	w.nowMs += ms
	for w.Tick(w.nowMs) {
	}
}

func limitedTo(maxRunning uint32) protocol.DeclareRequest {
	return protocol.DeclareRequest{Rules: protocol.GroupRules{MaxRunning: maxRunning}.Values()}
}

func (w *world) wantLimit(when string, want uint32) {
	w.t.Helper()
	if got := w.RulesOf(groupID).Rules.MaxRunning; got != want {
		w.t.Errorf("%s: the limit is %d, want %d", when, got, want)
	}
}

func TestTheStricterLimitHoldsUntilItsWorkerIsGone(t *testing.T) {
	w := newWorld(t)
	old := w.start(limitedTo(5))
	w.start(limitedTo(20))
	w.advance(10 * timeoutMs)
	w.wantLimit("beside the old worker", 5)
	w.stop(old)
	w.advance(timeoutMs - 1)
	w.wantLimit("while the old worker may return", 5)
	w.advance(1)
	w.wantLimit("after the deploy", 20)
	if want := []string{"group update", "group update"}; !slices.Equal(w.actions, want) {
		t.Errorf("the actions are %q, want %q", w.actions, want)
	}
}

func TestANewLeaderLoosensNothingWhileAWorkerIsUnheard(t *testing.T) {
	w := newWorld(t)
	strict, loose := w.start(limitedTo(5)), w.start(limitedTo(20))
	w.elect()
	w.declare(loose, limitedTo(20))
	w.advance(10 * timeoutMs)
	w.wantLimit("while a worker is unheard", 5)
	w.stop(strict)
	w.advance(timeoutMs)
	w.wantLimit("after that worker", 20)
}

func TestADecisionIsRepeatedWhenTheLogHasRoom(t *testing.T) {
	w := newWorld(t)
	before := w.RulesOf(groupID).Rules.MaxRunning
	w.isFull = true
	w.start(limitedTo(5))
	w.advance(10 * timeoutMs)
	w.wantLimit("while the log is full", before)
	w.isFull = false
	w.advance(redecideAfterMs)
	w.wantLimit("with room", 5)
}

func TestAnOperatorsRuleHoldsUntilItIsHandedBack(t *testing.T) {
	w := newWorld(t)
	update := protocol.GroupRules{MaxRunning: 5}
	g, _ := w.st.Sessions.GroupByID(groupID)
	w.ReplaceRules(&g, update.Merge(g.Rules.GroupRules), update.Names())
	sources := w.RulesOf(groupID)
	sources.Name(update.Names(), update.Names())
	w.StoreSources(groupID, &sources)

	var answer protocol.DeclareAnswer
	o := w.declare(w.start(limitedTo(50)), limitedTo(50))
	if err := answer.Decode(o.Body); err != nil || len(answer.Overrides) != 1 {
		t.Errorf("the worker learns of the overrides %+v: %v", answer.Overrides, err)
	}
	w.wantLimit("at first", 5)
	w.HandBackRules(nil, groupID, update.Names())
	w.wantLimit("handed back", 50)
}

func TestAFilterGainsDeclaredTagsUnlessAnOperatorHasSetIt(t *testing.T) {
	w := newWorld(t)
	w.start(protocol.DeclareRequest{Tags: []string{"mail"}})
	sub, _ := w.SubscribeForPop(groupID, w.st.Topics.SlotOf(topicID), node.FilterHashes([]string{"mail"}), []uint64{0})
	want := func(when string, tags ...string) {
		t.Helper()
		if got := w.st.Leases.Filter(sub.Slot); !slices.Equal(got, node.FilterHashes(tags)) {
			t.Errorf("%s: the filter has %d tags, want %q", when, len(got), tags)
		}
	}
	w.start(protocol.DeclareRequest{Tags: []string{"sms"}})
	want("with a second worker", "mail", "sms")
	if o := w.declare(0, protocol.DeclareRequest{}); o.Status != protocol.FilterConflict {
		t.Errorf("a starting worker without tags gets %s", o.Status)
	}
	w.ClaimFilter(groupID, topicID)
	w.start(protocol.DeclareRequest{Tags: []string{"fax"}})
	want("as the operator's", "mail", "sms")
	w.HandBackFilter(nil, &sub, "jobs")
	want("handed back", "mail", "sms", "fax")
}

func TestAUniqueRuleIsRemovedWhenNoWorkerDeclaresIt(t *testing.T) {
	w := newWorld(t)
	want := func(when string, exists bool) {
		t.Helper()
		if _, got := w.st.Topics.StoredUniqueRule(topicID, "mail"); got != exists {
			t.Errorf("%s: the rule exists: %v, want %v", when, got, exists)
		}
	}
	old := w.start(protocol.DeclareRequest{Tasks: []protocol.UniqueRule{{Tag: "mail", Declared: true, ForMs: 60_000}}})
	w.start(protocol.DeclareRequest{Tasks: []protocol.UniqueRule{{Tag: "mail"}}})
	w.advance(10 * timeoutMs)
	want("beside the old worker", true)
	w.stop(old)
	w.advance(timeoutMs)
	want("after the deploy", false)
}

func TestClaimsTakeNoMemoryAfterTheirWorkers(t *testing.T) {
	w := newWorld(t)
	r := protocol.DeclareRequest{Tasks: []protocol.UniqueRule{{Tag: "mail"}}}
	first, second := w.start(r), w.start(r)
	if len(w.byKey) != 1 {
		t.Errorf("two equal workers have %d claims", len(w.byKey))
	}
	w.stop(first)
	w.stop(second)
	w.advance(timeoutMs)
	if n := len(w.byKey) + len(w.bySession) + len(w.byTopic) + len(w.byGroup); n != 0 || w.bytes != 0 {
		t.Errorf("%d entries and %d bytes remain", n, w.bytes)
	}
}
