package broker

import (
	"slices"
	"testing"

	"github.com/leasemq/leasemq/protocol"
)

func (c *conn) registerProvisional(group string) (session uint64) {
	var a protocol.RegisterAnswer
	c.ok(protocol.OpRegister, protocol.FlagCreate, &protocol.RegisterRequest{Group: group, ConsumerID: "pop", Provisional: true}, &a)
	return a.Session
}

func (b *busyRig) wantHold(group string, holdMs uint64, source protocol.Source) {
	b.t.Helper()
	var shown protocol.ShowGroupAnswer
	var sources protocol.ShowSourcesAnswer
	b.c.ok(protocol.OpShowGroup, 0, &protocol.NameRequest{Name: group}, &shown)
	b.c.ok(protocol.OpShowSources, 0, &protocol.NameRequest{Name: group}, &sources)
	if shown.Rules.HoldMs != holdMs || !slices.Contains(sources.Rules, protocol.RuleSource{Number: protocol.HoldRule.Number, Source: source}) {
		b.t.Errorf("the hold is %d ms and the sources are %v, want %d ms from the source %v", shown.Rules.HoldMs, sources.Rules, holdMs, source)
	}
}

func TestAGroupStaysProvisionalUntilAnotherSessionJoinsIt(t *testing.T) {
	t.Parallel()
	b := newBusyRig(t, defaultRetention)
	b.look("look", false)
	b.c.ok(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: "look", Rules: protocol.GroupRules{MaxFailures: 3}}, nil)
	b.c.ok(protocol.OpHandBack, 0, &protocol.HandBackRequest{Subject: protocol.SubjectRules, Group: "look", Rules: ^protocol.RuleSet(0)}, nil)
	b.restart() // replays the mark
	b.cover()
	b.restart() // loads it from a snapshot
	b.connect()
	b.look("look", false)
	b.wantHold("look", protocol.ProvisionalHoldMs, protocol.SourceProvisional)

	b.leave(b.c.register("look", "worker").Session)
	b.look("look", false)
	b.wantHold("look", protocol.HoldForever, protocol.SourceDefault)
}

func TestClientInfoMakesNoGroupProvisional(t *testing.T) {
	t.Parallel()
	b := newBusyRig(t, defaultRetention)
	b.c.ok(protocol.OpRegister, protocol.FlagCreate, &protocol.RegisterRequest{Group: "g", ConsumerID: "pop", ClientInfo: "leasemq pop by ada"}, nil)
	b.wantHold("g", protocol.HoldForever, protocol.SourceDefault)
}

func TestTheMarkOfFormat15KeepsAGroupProvisional(t *testing.T) {
	t.Parallel()
	const markedHoldMs = 604_800_001
	b := newBusyRig(t, defaultRetention)
	b.c.sendBodies("jobs", "a", "b", "c")
	b.c.createGroup("look", protocol.GroupRules{HoldMs: markedHoldMs})
	b.look("look", true)
	b.wantHold("look", markedHoldMs, protocol.SourceStored)
	b.outlastHolds()
	b.wantJobs("look", "b", "c")
	b.wantHold("look", protocol.HoldForever, protocol.SourceStored)
}

func TestAProvisionalRegistrationNeedsVersion3(t *testing.T) {
	t.Parallel()
	c := newBusyRig(t, defaultRetention).dial()
	c.ok(protocol.OpHello, 0, &protocol.HelloRequest{MinVersion: 2, MaxVersion: 2, Features: protocol.Features}, nil)
	r := &protocol.RegisterRequest{Group: "look", ConsumerID: "pop", Provisional: true}
	if status, _ := c.refused(protocol.OpRegister, protocol.FlagCreate, r); status != protocol.Invalid {
		t.Errorf("the status is %v", status)
	}
}

func TestOnlyOneOfTwoProvisionalGroupsBecomesTheFirstOfATopic(t *testing.T) {
	t.Parallel()
	b := newBusyRig(t, defaultRetention)
	b.c.sendBodies("jobs", "a")
	first, second := b.c.registerProvisional("first"), b.c.registerProvisional("second")
	b.want(b.c.drainAll(first, "jobs"), "a")
	if status, _ := b.c.refused(protocol.OpPop, 0, popRequest(second, "jobs", 1)); status != protocol.GroupModeConflict {
		t.Errorf("the pop of the second group has the status %v", status)
	}
	b.wantJobs("second", "a")
}
