package broker

import (
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// A data directory of format version 4 opens whole, with users and with sessions that are theirs.
func TestDirectoryOfVersion4(t *testing.T) {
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
