package broker

import (
	"bytes"
	"maps"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// Dead letters, cancelled messages and checkpoints of a trial. One of its groups has limits: a message that it has
// tried too often is a dead letter. Whatever happens to disk and process, each message is in one place: settled,
// dead, dropped, cancelled, or still to come.

// deadGroup is the group that has limits.
const deadGroup = "g1"

var deadRules = protocol.GroupRules{MaxFailures: 1, MaxExpiries: 2}

// endings is what the clients know of messages, by group and body.
type endings struct {
	dead        map[string]*told // it was listed as a dead letter, and nobody has asked for anything else since
	over        map[string]*told // that it is dropped or cancelled
	checkpoints map[string]*keptCheckpoint
}

type keptCheckpoint struct {
	told
	token uint64 // of the lease whose holder has kept it
	data  []byte
}

func newEndings() endings {
	return endings{dead: map[string]*told{}, over: map[string]*told{}, checkpoints: map[string]*keptCheckpoint{}}
}

func (x *endings) each(visit func(*told)) {
	for _, f := range x.dead {
		visit(f)
	}
	for _, f := range x.over {
		visit(f)
	}
	for _, c := range x.checkpoints {
		visit(&c.told)
	}
}

// isOver tells whether it was answered that a message is dropped or cancelled for a group, and whether it may be.
func (x *endings) isOver(key string) (sure, perhaps bool) {
	f := x.over[key]
	return f != nil && f.answered, f != nil
}

// leaveDead notes that a message may be a dead letter no longer, or that its newest lease may be void.
func (l *ledger) leaveDead(group, body string) {
	delete(l.dead, group+"/"+body)
	for _, x := range l.held {
		x.over = x.over || x.body == body && x.session.group == group
	}
}

// popped checks a row that a pop has given, beside what is checked of every grant.
func (l *ledger) checkPopped(t *trial, group, body string, row *protocol.LeaseRow) {
	t.t.Helper()
	key := group + "/" + body
	if f := l.dead[key]; f != nil && f.answered && row.Token > l.newest[key] {
		t.t.Fatalf("%.20q was a dead letter of %s and came again with token %d", body, group, row.Token)
	}
	c := l.checkpoints[key]
	if c == nil || !c.answered || c.token >= row.Token || t.faulty || t.drops {
		return
	}
	if !bytes.Equal(c.data, row.Checkpoint) {
		t.t.Fatalf("%.20q came to %s with token %d and the checkpoint %q; token %d has kept %q", body, group, row.Token, row.Checkpoint, c.token, c.data)
	}
	t.met["a checkpoint that came back"]++
}

// letter is a dead letter and its message.
type letter struct {
	protocol.DeadRef
	topic, body string
}

// ListDead lists the dead letters, and checks that they may be some.
func (t *trial) listDead() (list []letter, ok bool) {
	t.t.Helper()
	for req := (protocol.ListDeadRequest{Group: deadGroup, Max: protocol.MaxListDead, Bodies: true}); ; {
		a, ok := t.ask(protocol.OpListDead, 0, &req)
		if !ok || a.Status == protocol.Unreadable && t.faulty {
			return nil, false
		}
		if a.Status == protocol.GroupNotFound { // it is not made yet, or a power failure took it
			return nil, true
		}
		var page protocol.ListDeadAnswer
		if err := page.Decode(a.body); err != nil || a.Status != protocol.OK {
			t.t.Fatalf("dead letters: %s %v", a.Status, err)
		}
		for i := range page.Rows {
			list = append(list, t.letter(&page.Rows[i]))
		}
		if !page.More {
			return list, true
		}
		req.From = page.Next
	}
}

func (t *trial) letter(row *protocol.DeadLetter) letter {
	t.t.Helper()
	_, _, payload, err := codec.ReadRecord(row.Record)
	var v codec.View
	if err != nil || v.Parse(payload) != nil {
		t.t.Fatalf("the dead letter at offset %d of queue %d of %s: %v", row.Offset, row.Queue, row.Topic, err)
	}
	x := letter{protocol.DeadRef{Queue: row.Queue, Offset: row.Offset, Token: row.Token}, row.Topic, string(v.Body)}
	key := deadGroup + "/" + x.body
	if m := t.sends[x.body]; m == nil || m.topic != row.Topic || m.refused {
		t.t.Fatalf("a ghost: %.20q is a dead letter and was never sent to %s", x.body, row.Topic)
	} else if sure, _ := m.gone(); sure {
		t.t.Fatalf("a ghost: %.20q is a dead letter and went with topic %s", x.body, row.Topic)
	}
	if by := t.settled[key]; by != nil && by.answered {
		t.t.Fatalf("%.20q was settled with token %d and is a dead letter with token %d", x.body, by.lease.token, row.Token)
	}
	if sure, _ := t.isOver(key); sure {
		t.t.Fatalf("%.20q was dropped or cancelled and is a dead letter with token %d", x.body, row.Token)
	}
	if row.Failures < deadRules.MaxFailures && row.Expiries < deadRules.MaxExpiries && row.End != protocol.AttemptRejected {
		t.t.Fatalf("%.20q is a dead letter without a cause: %+v", x.body, row)
	}
	f := &told{}
	t.tell(f)
	t.dead[key] = f
	return x
}

// checkDead sees that dead letters are still there after a crash.
func (l *ledger) checkDead(t *trial) {
	t.t.Helper()
	before := maps.Clone(l.dead)
	list, ok := t.listDead()
	if !ok {
		return
	}
	now := map[string]bool{}
	for _, x := range list {
		now[deadGroup+"/"+x.body] = true
	}
	for _, key := range slices.Sorted(maps.Keys(before)) {
		m := l.sends[key[len(deadGroup)+1:]]
		_, perhapsGone := m.gone()
		switch {
		case !before[key].answered || !m.answered || perhapsGone || t.drops:
		case !now[key]:
			t.t.Fatalf("%.20q of %s was a dead letter and is none", m.body, m.topic)
		default:
			t.met["a dead letter found after a crash"]++
		}
	}
}

// stepDead retries some dead letters, or drops them, or has a message cancelled.
func (t *trial) stepDead() {
	if t.rnd.IntN(3) == 0 {
		t.cancel()
		return
	}
	list, ok := t.listDead()
	if !ok {
		return
	}
	code := protocol.OpRetryDead
	if t.rnd.IntN(3) == 0 {
		code = protocol.OpDropDead
	}
	for _, topic := range trialTopics {
		some := slices.DeleteFunc(slices.Clone(list), func(x letter) bool { return x.topic != topic || t.rnd.IntN(2) == 0 })
		if len(some) > 0 && !t.endDead(code, topic, some) {
			return
		}
	}
}

func (t *trial) endDead(code protocol.Opcode, topic string, some []letter) bool {
	t.t.Helper()
	req := protocol.DeadRequest{Group: deadGroup, Topic: topic}
	for _, x := range some {
		req.Entries = append(req.Entries, x.DeadRef)
		t.leaveDead(deadGroup, x.body)
		if code == protocol.OpDropDead {
			t.over[deadGroup+"/"+x.body] = &told{}
		}
	}
	a, ok := t.ask(code, 0, &req)
	if !ok || a.Status == protocol.StoreFull && t.faulty {
		return false
	}
	var res protocol.DeadAnswer
	if err := res.Decode(a.body); err != nil || a.Status != protocol.OK {
		t.t.Fatalf("%s: %s %v", code, a.Status, err)
	}
	for i, status := range res.Results {
		if status != protocol.OK {
			t.t.Fatalf("%s of %.20q: %s", code, some[i].body, status)
		}
		if code == protocol.OpDropDead {
			t.tell(t.over[deadGroup+"/"+some[i].body])
		}
		t.met[code.String()+" answered"]++
	}
	return true
}

// cancel has a message cancelled for all groups.
func (t *trial) cancel() {
	t.t.Helper()
	if len(t.order) == 0 {
		return
	}
	m := t.order[len(t.order)-1-t.rnd.IntN(min(len(t.order), 50))]
	if !m.answered {
		return
	}
	for _, group := range trialGroups {
		t.leaveDead(group, m.body)
		if key := group + "/" + m.body; t.over[key] == nil {
			t.over[key] = &told{}
		}
	}
	a, ok := t.ask(protocol.OpCancel, 0, &protocol.CancelRequest{MessageID: m.result.MessageID})
	if !ok || a.Status != protocol.OK && t.faulty {
		return
	}
	var res protocol.CancelAnswer
	if err := res.Decode(a.body); err != nil || a.Status != protocol.OK {
		t.t.Fatalf("cancel of %.20q: %s %v", m.body, a.Status, err)
	}
	for _, g := range res.Groups {
		key := g.Group + "/" + m.body
		if g.Cancelled {
			if by := t.settled[key]; by != nil && by.answered {
				t.t.Fatalf("%.20q was settled by %s and is cancelled", m.body, g.Group)
			}
			t.tell(t.over[key])
			t.met["CANCEL answered"]++
		}
	}
}

// stepCheckpoint has a holder keep a checkpoint.
func (t *trial) stepCheckpoint() {
	s := t.anyConsumer()
	if s == nil || len(t.held) == 0 {
		return
	}
	pick := func() *heldLease { return t.held[len(t.held)-1-t.rnd.IntN(min(len(t.held), 100))] }
	x := pick()
	for range 30 { // most are of others
		if x.session == s && !x.over {
			break
		}
		x = pick()
	}
	if x.session != s {
		return
	}
	c := &keptCheckpoint{token: x.token, data: make([]byte, 1+t.rnd.IntN(protocol.MaxCheckpointBytes))}
	for i := range c.data {
		c.data[i] = byte(t.rnd.Uint32())
	}
	key := s.group + "/" + x.body
	t.checkpoints[key] = c
	a, ok := t.ask(protocol.OpCheckpoint, 0, &protocol.CheckpointRequest{Session: s.id, Receipt: x.receipt, Data: c.data})
	var res protocol.AckAnswer
	switch {
	case !ok:
	case a.Status == protocol.OK && res.Decode(a.body) == nil && res.Results[0].Status == protocol.OK:
		s.seen = max(s.seen, t.clock.mono)
		t.tell(&c.told)
	default:
		delete(t.checkpoints, key) // what was kept before is not looked at any more
	}
}

// greet says HELLO, so that messages come in runs and blocks, and can be rejected.
func (t *trial) greet() {
	t.ask(protocol.OpHello, 0, &protocol.HelloRequest{
		MinVersion: protocol.Version, MaxVersion: protocol.NewestVersion, Features: protocol.FeatureReject | protocol.FeatureRuns,
	})
	t.c.version = protocol.NewestVersion
}
