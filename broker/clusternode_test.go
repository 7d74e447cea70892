package broker

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

func TestOnlyAClusterNodeSaysThatItIsOne(t *testing.T) {
	members := []protocol.Member{{Name: "a", Role: protocol.RoleLeader, Term: 2}, {Name: "b", LagBytes: 7}}
	for _, cluster := range []bool{false, true} {
		var want []protocol.Member
		r := newRig(t, func(o *Options) {
			if o.Cluster = cluster; cluster {
				want, o.Members = members, func() protocol.ListMembersAnswer {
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
	r := newRig(t, func(o *Options) { o.Cluster = true })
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
	r := newRig(t, func(o *Options) { o.Cluster = true })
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
		o.ChangeCluster = func(ctx context.Context, change protocol.ChangeClusterRequest) error {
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
