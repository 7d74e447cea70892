package broker

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/protocol"
)

func TestOnlyAClusterNodeSaysThatItIsOne(t *testing.T) {
	members := []protocol.Member{{Name: "a", Role: protocol.RoleLeader, Term: 2}, {Name: "b", LagBytes: 7}}
	for _, cluster := range []bool{false, true} {
		var want []protocol.Member
		r := newRig(t, func(o *Options) {
			if o.Internal.Cluster = cluster; cluster {
				want, o.Internal.Members = members, func() protocol.ListMembersAnswer {
					return protocol.ListMembersAnswer{Members: []protocol.Member{members[1], members[0]}}
				}
			}
		})
		c := r.dial()
		var hello protocol.HelloAnswer
		c.ok(protocol.OpHello, 0, &protocol.HelloRequest{MinVersion: 1, MaxVersion: 1, Features: protocol.Features}, &hello)
		var list protocol.ListMembersAnswer
		c.ok(protocol.OpListMembers, 0, nil, &list)
		if says := hello.Features&protocol.FeatureCluster != 0; says != cluster || !slices.Equal(list.Members, want) {
			t.Errorf("cluster %v: features %x, members %+v", cluster, hello.Features, list.Members)
		}
	}
}

func TestAClusterNodeRaisesTheCloseGrace(t *testing.T) {
	r := newRig(t, func(o *Options) { o.Internal.Cluster = true })
	c := r.greeted()
	short, none := c.register("g", "short").Session, c.register("g", "none").Session
	c.beat(short, testGrace)
	c.beat(none, 0)
	c.close()
	r.tickFor(3900 * time.Millisecond)
	if !r.lives(short) {
		t.Fatal("the session has ended within 4 s")
	}
	r.tickFor(200 * time.Millisecond)
	if r.lives(short) || !r.lives(none) {
		t.Errorf("alive after 4 s: with a grace %v, without one %v", r.lives(short), r.lives(none))
	}
}

func TestAClusterNodePushesNoDrain(t *testing.T) {
	r := newRig(t, func(o *Options) { o.Internal.Cluster = true })
	c := r.greeted()
	c.ok(protocol.OpPrepareStop, 0, &protocol.PrepareStopRequest{ForMs: 60_000}, nil)
	r.loop.Drain()
	c.ok(protocol.OpListMembers, 0, nil, nil)
	if len(c.pushes) > 0 {
		t.Errorf("pushes %v", c.pushes)
	}
}

func TestAChangeOfTheClusterHoldsUpNoOtherRequest(t *testing.T) {
	begun := make(chan protocol.ChangeClusterRequest)
	r := newRig(t, func(o *Options) {
		o.Internal.ChangeCluster = func(ctx context.Context, change protocol.ChangeClusterRequest) error {
			begun <- change
			<-ctx.Done() // closing the engine must end it
			return ctx.Err()
		}
	})
	c := r.greeted()
	for want, change := range map[protocol.Status]protocol.ChangeClusterRequest{
		protocol.Unsupported: {Change: 3, Node: "b"}, protocol.Invalid: {Change: protocol.RemoveMember},
	} {
		if status, why := c.refusal(protocol.OpChangeCluster, &change); status != want {
			t.Errorf("%+v: %v %v", change, status, why)
		}
	}
	removal := protocol.ChangeClusterRequest{Change: protocol.RemoveMember, Node: "b"}
	c.start(protocol.OpChangeCluster, 0, &removal)
	if got := <-begun; got != removal {
		t.Errorf("the change is %+v", got)
	}
	r.greeted().register("g", "worker")
}

func TestAStandbyAnswersQueriesAndAppendsNothing(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	c.createTopic("jobs", 1)
	c.sendBodies("jobs", "leased", "ready")
	c.send("jobs", after(time.Minute, "delayed"))
	session := c.register("g", "w").Session
	held := c.pop(popRequest(session, "jobs", 1))
	r.o.Internal.Standby = true
	r.restart()
	end, hash := r.e.Log().Appended(), r.e.Hash()

	c = r.greeted()
	var peeked protocol.PeekAnswer
	if c.ok(protocol.OpPeek, 0, &protocol.PeekRequest{Topic: "jobs", Max: 10}, &peeked); len(peeked.Rows) != 2 {
		t.Errorf("PEEK got %d messages, want 2", len(peeked.Rows))
	}
	if n := c.stat("leases"); n != 1 {
		t.Errorf("STATS counts %d leases, want 1", n)
	}
	c.ok(protocol.OpListSessions, 0, &protocol.ListSessionsRequest{Group: "g", Max: 10}, nil)
	c.ok(protocol.OpListBacklog, 0, &protocol.ListBacklogRequest{}, nil)
	for _, code := range protocol.Opcodes() {
		if code.Writes() || code.OfSession() {
			if a := c.call(code, 0, nil); a.Status != protocol.Draining {
				t.Errorf("%s got %s, want DRAINING", code, a.Status)
			}
		}
	}
	if _, err := r.e.node.Write(journal.Need{}, nil); !errors.Is(err, journal.ErrNotLeading) {
		t.Errorf("a write got %v", err)
	}
	r.advance(time.Hour)
	r.e.Clean()
	if r.e.Log().Appended() != end || r.e.Hash() != hash {
		t.Fatalf("the log has grown from %d to %d, or the state has changed", end, r.e.Log().Appended())
	}

	// The hour has not counted against the lease or the session.
	if err := r.e.Lead(); err != nil {
		t.Fatal(err)
	}
	r.advance(time.Second)
	if got := c.ack(session, receipts(&held)...); got[0].Status != protocol.OK {
		t.Errorf("the ack got %s", got[0].Status)
	}
	r.commit()
	r.want(c.drainAll(session, "jobs"), "ready", "delayed")
	if r.e.Lead() == nil {
		t.Error("the engine has begun to lead twice")
	}
}

// An engine with its own goroutines appends nothing either, not even when it is closed.
func TestAStandbyLeavesTheLogAsItWas(t *testing.T) {
	r := newRig(t, nil)
	r.dial().sendBodies("jobs", "x")
	r.o.Internal.Standby, r.o.Internal.Manual = true, false
	r.restart()
	end := r.e.Log().Appended()
	if err := r.e.Close(); err != nil {
		t.Fatal(err)
	}
	if r.open(); r.e.Log().Appended() != end {
		t.Errorf("the log has grown from %d to %d", end, r.e.Log().Appended())
	}
}
