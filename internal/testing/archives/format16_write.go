package archives

import (
	"crypto/rand"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/protocol"
)

// writer sends requests by hand, so that its sessions have no heartbeats, and fails the test if one is refused.
type writer struct {
	t testing.TB
	c *client.Client
}

func (w writer) call(op protocol.Opcode, request, answer protocol.Body) {
	w.t.Helper()
	must(w.t, clienthook.Of(w.c).Call(w.t.Context(), op, nil, request, answer))
}

// send sends one batch, which becomes a block if its messages allow that.
func (w writer) send(topic string, messages ...*client.Message) {
	_, err := w.c.Producer(client.ProducerOptions{}).SendBatch(w.t.Context(), topic, messages)
	must(w.t, err)
}

const hourMs = 60 * 60 * 1000

// members names the messages of the block that writeMembers sends, by the state in which it leaves them.
var members = []string{"done", "dead", "retried", "retrying", "blocked", "ready"}

// limits sets each group rule that format 16 has added.
var limits = protocol.GroupRules{
	KeepResultsMs: 48 * hourMs, MaxRunning: 7, MaxRate: 90, Burst: 9, MaxKeyRate: 30, KeyBurst: 3,
	Budget: 9000, BudgetPerMs: hourMs, KeyBudget: 900, KeyBudgetPerMs: hourMs,
}

// WriteFormat16 uses what format 16 has added, in topics and groups whose names begin with prefix.
func WriteFormat16(t testing.TB, c *client.Client, prefix string) {
	w := writer{t, c}
	w.writeMembers(prefix + "members")
	w.writeLimits(prefix + "limits")
	w.writeDeclaration(prefix + "declared")
	w.writeProvisionalGroup(prefix + "provisional")
	w.writeOutputAndChild(prefix + "output")
	w.writeBranches(prefix + "branches")
	w.writePurge(prefix + "purged")
}

// create creates a topic and a group of one name, and returns a session of the group.
func (w writer) create(name string, rules protocol.GroupRules) (session uint64) {
	w.call(protocol.OpCreateTopic, &protocol.CreateTopicRequest{Name: name, Queues: 1}, nil)
	w.call(protocol.OpCreateGroup, &protocol.GroupRequest{Name: name, Rules: rules}, nil)
	return w.register(name)
}

func (w writer) register(group string) (session uint64) {
	request := protocol.RegisterRequest{Group: group, ConsumerID: "writer"}
	rand.Read(request.Nonce[:])
	var answer protocol.RegisterAnswer
	w.call(protocol.OpRegister, &request, &answer)
	return answer.Session
}

func (w writer) pop(session uint64, topic string, tags ...string) (receipt []byte) {
	var answer protocol.PopAnswer
	w.call(protocol.OpPop, &protocol.PopRequest{Session: session, Topic: topic, FilterTags: tags, Max: 1}, &answer)
	return answer.Rows[0].Receipt
}

func (w writer) ack(session uint64, receipt []byte) {
	entries := []protocol.AckEntry{{Receipt: receipt}}
	w.call(protocol.OpAck, &protocol.AckRequest{Session: session, Entries: entries}, nil)
}

func (w writer) endAttempt(session uint64, receipt []byte, cause protocol.Cause) {
	entries := []protocol.ChangeEntry{{Receipt: receipt, Ordinal: 1, Cause: cause}}
	w.call(protocol.OpChangeInvisible, &protocol.ChangeInvisibleRequest{Session: session, Entries: entries}, nil)
}

// writeMembers leaves the members of one compressed block in different states. Each has a tag, a key and an order key.
func (w writer) writeMembers(name string) {
	s := w.create(name, protocol.GroupRules{
		Ordered: true, BackOff: protocol.BackOffFixed, BackOffMinMs: hourMs, BackOffMaxMs: hourMs,
	})
	var block []*client.Message
	for _, state := range members {
		m := &client.Message{Tag: "member", Key: name + "-" + state, OrderKey: state}
		if m.Body = []byte(state + strings.Repeat(" ", 100)); state == "blocked" {
			m.OrderKey = "retrying"
		}
		block = append(block, m)
	}
	w.send(name, block...)
	w.ack(s, w.pop(s, name))
	for _, cause := range []protocol.Cause{protocol.CauseReject, protocol.CauseReject, protocol.CauseFailed} {
		w.endAttempt(s, w.pop(s, name), cause)
	}
	var dead protocol.ListDeadAnswer
	w.call(protocol.OpListDead, &protocol.ListDeadRequest{Group: name, Topic: name, Max: 2}, &dead)
	second := dead.Rows[1]
	retried := []protocol.DeadRef{{Queue: second.Queue, Offset: second.Offset, Token: second.Token}}
	w.call(protocol.OpRetryDead, &protocol.DeadRequest{Group: name, Topic: name, Entries: retried}, nil)
}

// writeLimits leaves a paused key with a budget of its own, corrected bookings of 250 units, and a result with its
// origin.
func (w writer) writeLimits(name string) {
	s := w.create(name, limits)
	job := &client.Message{Tag: "task", OrderKey: "acme", UniqueKey: "key", Body: []byte("booked")}
	w.send(name, job)
	receipt := w.pop(s, name)
	for number, used := range []uint32{40, 210} {
		const estimate = 100
		var booked protocol.BookAnswer
		w.call(protocol.OpBook, &protocol.BookRequest{
			Session: s, Receipt: receipt, Number: uint32(number), Key: "acme", Units: estimate,
		}, &booked)
		w.call(protocol.OpCorrectBooking, &protocol.CorrectBookingRequest{
			AtMs: booked.AtMs, Booked: estimate, Used: used, Group: name, Key: "acme",
		}, nil)
	}
	origin := protocol.Origin{BodyHash: protocol.HashOfBody(job.Body), Tag: job.Tag}
	w.call(protocol.OpFinish, &protocol.FinishRequest{
		Session: s, Origins: [][]byte{origin.Encode()},
		Entries: []protocol.FinishEntry{
			{ResultKind: protocol.ResultStored, Receipt: receipt, Result: []byte("result")},
		},
	}, nil)
	w.call(protocol.OpChangeLimits, &protocol.ChangeLimitsRequest{
		Group: name, Key: "acme", SetBudget: true, Budget: 500, BudgetPeriodMs: hourMs, PauseMs: 24 * hourMs,
	}, nil)
}

// writeDeclaration leaves a live worker that has stated rules, a filter and a task. One rule overrides its profile.
func (w writer) writeDeclaration(name string) {
	s := w.create(name, protocol.GroupRules{SessionTimeoutMs: protocol.MaxSessionTimeoutMs})
	stated := protocol.GroupRules{MaxFailures: 3, MaxPerKey: 2}
	w.call(protocol.OpDeclare, &protocol.DeclareRequest{
		Session: s, Group: name, Topic: name, Rules: stated.Values(), Tags: []string{"task"},
		Profile: new(protocol.GroupRules{MaxFailures: 9}).Values(),
		Tasks:   []protocol.UniqueRule{{Tag: "task", Until: protocol.UniqueUntilEnded, Declared: true}},
	}, nil)
	w.send(name, &client.Message{Tag: "task", Body: []byte("done")})
	w.ack(s, w.pop(s, name, "task"))
	w.send(name, &client.Message{Tag: "task", UniqueKey: "key", Body: []byte("unique")})
}

func (w writer) writeProvisionalGroup(name string) {
	w.call(protocol.OpCreateTopic, &protocol.CreateTopicRequest{Name: name, Queues: 1}, nil)
	create := client.RegisterOptions{Create: true}
	session, err := clienthook.Of(w.c).RegisterProvisional(w.t.Context(), name, create)
	must(w.t, err)
	s := session.ID()
	w.send(name, &client.Message{Body: []byte("done")}, &client.Message{Body: []byte("ready")})
	w.ack(s, w.pop(s, name))
}

// writePurge leaves a topic that remembers when it has lost a message.
func (w writer) writePurge(name string) {
	w.call(protocol.OpCreateTopic, &protocol.CreateTopicRequest{Name: name, Queues: 1}, nil)
	w.send(name, &client.Message{Body: []byte("purged")})
	w.call(protocol.OpPurgeTopic, &protocol.NameRequest{Name: name}, nil)
}

// writeOutputAndChild leaves a ready job with three steps: one with output, a failure that was stored late, and a child
// that has inherited the job's order key.
func (w writer) writeOutputAndChild(name string) {
	s := w.create(name, protocol.GroupRules{Fair: true, BackOff: protocol.BackOffNone})
	w.send(name, &client.Message{OrderKey: "acme", Body: []byte("parent")})
	receipt := w.pop(s, name)
	w.call(protocol.OpStep, &protocol.StepRequest{
		Session: s, Receipt: receipt,
		Entries: []protocol.StepEntry{{Op: protocol.SaveValue, Name: "greet", Data: []byte("1")}},
		Outputs: []protocol.StepOutput{{State: protocol.StepOutputWhole, Data: []byte("hello")}},
	}, nil)
	w.call(protocol.OpReportRunning, &protocol.ReportRunningRequest{
		Session: s, Receipt: receipt,
		Tries: []protocol.ReportedTry{{Name: "charge", Failed: true, BeganAgoMs: 20, RanMs: 10}},
	}, nil)
	child, err := new(codec.Message{Body: []byte("child")}).Append(nil)
	must(w.t, err)
	w.call(protocol.OpStep, &protocol.StepRequest{
		Session: s, Receipt: receipt, InheritedKeys: []string{"", "acme"},
		Entries: []protocol.StepEntry{
			{Op: protocol.SaveFailure, Name: "charge", Data: []byte("declined")},
			{Op: protocol.SendChild, Name: "notify", Topic: name, Data: child},
		},
	}, nil)
	w.endAttempt(s, receipt, protocol.CauseFailed)
}

// writeBranches leaves a job that is retrying for one step while it waits for another. A signal has resumed it once.
func (w writer) writeBranches(name string) {
	s := w.create(name, protocol.GroupRules{})
	w.send(name, &client.Message{UniqueKey: "key", Body: []byte("branches")})
	run := func(cause protocol.Cause, entries ...protocol.StepEntry) {
		receipt := w.pop(s, name)
		w.call(protocol.OpStep, &protocol.StepRequest{Session: s, Receipt: receipt, Entries: entries}, nil)
		w.endAttempt(s, receipt, cause)
	}
	run(protocol.CauseFailed,
		protocol.StepEntry{Op: protocol.NoteFailure, Name: "charge", Data: []byte("busy")},
		protocol.StepEntry{Op: protocol.ScheduleRetry, Name: "charge", Data: []byte{1}, Ms: hourMs},
		protocol.StepEntry{Op: protocol.AwaitSignal, Name: "first"})
	w.call(protocol.OpSignal, &protocol.SignalRequest{Topic: name, UniqueKey: []byte("key"), Name: "first"}, nil)
	run(protocol.CauseSuspended,
		protocol.StepEntry{Op: protocol.AwaitSignal, Name: "second"},
		protocol.StepEntry{Op: protocol.AwaitOnly, Name: "charge"},
		protocol.StepEntry{Op: protocol.AwaitAlso, Name: "second"})
}
