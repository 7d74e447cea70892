package broker

import (
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/retention"
	"github.com/leasemq/leasemq/protocol"
)

const week = 7 * 24 * time.Hour

// look does what "leasemq pop" does for the first ready message of the topic jobs.
func (b *busyRig) look(group string, ack bool) {
	b.t.Helper()
	session := b.c.registerProvisional(group)
	if p := b.c.pop(popRequest(session, "jobs", 1)); ack {
		b.c.ack(session, receipts(&p)...)
	}
	b.leave(session)
}

func (b *busyRig) leave(session uint64) {
	b.c.ok(protocol.OpUnregister, 0, &protocol.UnregisterRequest{Session: session}, nil)
}

// outlastHolds lets every hold of a week end, and has retention delete all the log that exists now.
func (b *busyRig) outlastHolds() {
	b.t.Helper()
	for range 2 {
		b.work(8, 2*week)
		b.advance(retention.IdleGraceMs * time.Millisecond) // a hold ends only after its warning
	}
	b.work(8, week)
	b.wantShortLog()
}

func (b *busyRig) wantJobs(group string, bodies ...string) {
	b.t.Helper()
	b.want(b.c.drainAll(b.c.register(group, "worker").Session, "jobs"), bodies...)
}

func TestALookWithPopLosesNoJob(t *testing.T) {
	t.Parallel()
	for name, x := range map[string]struct {
		ack     bool
		group   string
		options protocol.GroupRules
		want    []string
	}{
		"for its own group":   {ack: true, group: "look", want: []string{"b", "c"}},
		"for another group":   {ack: true, group: "g", want: []string{"b", "c"}},
		"for an assigned one": {ack: true, group: "g", options: protocol.GroupRules{Assigned: true}, want: []string{"b", "c"}},
		"without an ack":      {group: "g", want: []string{"a", "b", "c"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := newBusyRig(t, defaultRetention)
			b.c.sendBodies("jobs", "a", "b", "c")
			b.look("look", x.ack)
			b.outlastHolds()
			if x.options.Assigned {
				b.bind(x.group, x.options)
				b.want(b.c.pullAll(), x.want...)
				return
			}
			b.wantJobs(x.group, x.want...)
		})
	}
}

func TestProvisionalHoldEndsBesideAnotherGroupUnlessAWorkerHasJoined(t *testing.T) {
	t.Parallel()
	b := newBusyRig(t, defaultRetention)
	b.c.sendBodies("jobs", "a", "b", "c")
	b.look("look", true)
	b.look("look", true)
	b.leave(b.c.registerProvisional("joined"))
	b.leave(b.c.register("joined", "worker").Session)
	b.look("joined", true)
	b.outlastHolds()
	var shown protocol.ShowGroupAnswer
	b.c.ok(protocol.OpShowGroup, 0, &protocol.NameRequest{Name: "look"}, &shown)
	if missed := shown.Cursors[0].Dropped; missed != 1 {
		t.Errorf("the broker reports %d missed jobs instead of 1", missed)
	}
	b.wantJobs("joined", "b", "c")
	b.wantJobs("look")
}

func TestAnOperatorsHoldDeletesTheJobsOfAnOnlyGroup(t *testing.T) {
	t.Parallel()
	b := newBusyRig(t, defaultRetention)
	b.c.sendBodies("jobs", "a", "b")
	b.look("look", true)
	b.c.ok(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: "look", Rules: protocol.GroupRules{HoldMs: uint64(week.Milliseconds())}}, nil)
	b.leave(b.c.register("look", "worker").Session)
	b.outlastHolds()
	b.wantJobs("look")
}

func TestNextGroupGetsTheJobsThatWereCopiedForADeletedGroup(t *testing.T) {
	t.Parallel()
	all := []string{"a", "b", "c", "later"}
	for name, x := range map[string]struct {
		bind func(*busyRig)
		want []string
	}{
		"by its first pop": {func(*busyRig) {}, all},
		"bound":            {func(b *busyRig) { b.bind("next", protocol.GroupRules{}) }, all},
		"ordered":          {func(b *busyRig) { b.bind("next", protocol.GroupRules{Ordered: true}) }, all},
		"from the latest":  {func(b *busyRig) { b.pass(time.Second); b.bind("next", protocol.GroupRules{From: protocol.FromLatest}) }, nil},
		"after a purge":    {func(b *busyRig) { b.c.ok(protocol.OpPurgeTopic, 0, &protocol.NameRequest{Name: "jobs"}, nil) }, nil},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := newBusyRig(t, defaultRetention)
			b.bind("old", protocol.GroupRules{})
			for _, body := range all[:3] {
				b.c.send("jobs", codec.Message{Body: []byte(body), OrderKey: "key"})
			}
			b.work(8, week)
			if begin, _ := b.offsets("jobs"); begin != 3 {
				t.Fatalf("the queue begins at offset %d, so its jobs were not copied forward", begin)
			}
			b.deleteGroup("old")
			b.c.send("jobs", codec.Message{Body: []byte("later"), OrderKey: "key"})
			b.work(8, week)
			b.wantShortLog()
			x.bind(b)
			b.restart() // replays the binding
			b.cover()
			b.restart() // loads it from a snapshot
			b.connect()
			b.wantJobs("next", x.want...)
			b.work(8, week)
			b.work(8, week)
			if n := b.e.node.State.Topics.Copies(); n > 0 {
				t.Errorf("%d copies are left", n)
			}
		})
	}
}
