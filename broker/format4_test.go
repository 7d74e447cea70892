package broker

import (
	"flag"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

var writeVersion4 = flag.Bool("write-version4", false, "write testdata/version4.tar.gz")

// putVersion4 writes what testdata/version4.tar.gz holds. It is never run again for a released format.
func putVersion4(t *testing.T) {
	r := newRig(t, func(o *Options) {
		o.SegmentBytes = 64 << 10
		o.Clock.(*testClock).wall = christmas
	})
	r.dialled().addUser("root")
	root := r.as("root")
	root.addUser("shop", "send,consume topic:orders*", "consume group:billing")
	root.addUser("gone")
	root.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: "billing"}, nil)
	root.sendBodies("orders", "order 0", "order 1")
	r.commit()
	hold := func(consumer string) {
		shop := r.as("shop")
		var session protocol.RegisterAnswer
		shop.ok(protocol.OpRegister, 0, &protocol.RegisterRequest{Group: "billing", ConsumerID: consumer}, &session)
		shop.pop(popRequest(session.Session, "orders", 1))
		r.commit()
	}
	hold("a")
	if err := r.e.Close(); err != nil { // with a snapshot
		t.Fatal(err)
	}
	r.open()
	r.as("root").ok(protocol.OpDeleteUser, 0, &protocol.NameRequest{Name: "gone"}, nil)
	hold("b")
	r.e.Abort()
	pack(t, "version4.tar.gz", r.o.Dir)
	r.e = nil
}

// A data directory of format version 4 opens whole, with users and with sessions that are theirs.
func TestDirectoryOfVersion4(t *testing.T) {
	if *writeVersion4 {
		putVersion4(t)
	}
	r := newRig(t, func(o *Options) {
		unpack(t, "version4.tar.gz", o.Dir)
		o.Clock.(*testClock).wall = christmas.Add(time.Second)
	})
	root, shop := r.as("root"), r.as("shop")
	var users protocol.ListUsersAnswer
	root.ok(protocol.OpListUsers, 0, nil, &users)
	var got []string
	for _, x := range users.Rows {
		got = append(got, x.Name+": "+x.Right.String())
	}
	if want := []string{"root: manage *", "shop: send,consume topic:orders*", "shop: consume group:billing"}; !slices.Equal(got, want) {
		t.Errorf("%q, want %q", got, want)
	}
	leases := root.leases(protocol.ListLeasesRequest{Group: "billing", Max: 10})
	if len(leases) != 2 {
		t.Fatalf("%+v", leases)
	}
	for _, l := range leases {
		beat := &protocol.HeartbeatRequest{Session: l.Session}
		if got, _ := root.refusal(protocol.OpHeartbeat, beat); got != protocol.NotAllowed {
			t.Errorf("somebody else: %s", got)
		}
		shop.ok(protocol.OpHeartbeat, 0, beat, nil)
	}
}
