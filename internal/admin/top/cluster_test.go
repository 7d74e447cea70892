package top

import (
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/protocol"
)

func TestClusterLine(t *testing.T) {
	const follower = protocol.RoleFollower
	for want, b := range map[string]admin.Member{
		"leader a, lag 4ms, commit 1.8ms, leader changes 2\n": {Role: follower, Lag: 4 * time.Millisecond},
		"leader a, lag 1m0s, commit":                          {Role: protocol.RoleLearner, Lag: time.Minute},
		"leader a; b: unreachable\n":                          {Lag: time.Minute},
		"leader a; b: lagging, clock differs\n":               {Role: follower, Lag: time.Minute, ClockSkew: -time.Second},
		"leader a; b: state diverged, disk full\n":            {Role: follower, Diverged: true, DiskShort: true},
	} {
		b.Name = "b"
		var w Work
		w.Take(&Look{Cluster: &admin.ClusterStatus{
			Members:       []admin.Member{{Name: "a", Role: protocol.RoleLeader}, b},
			LeaderChanges: 2, CommitTime: 1800 * time.Microsecond,
		}})
		var out strings.Builder
		if err := Print(&out, &w); err != nil || !strings.Contains(out.String(), "\ncluster: 2 nodes, "+want) {
			t.Errorf("%v; want %q in\n%s", err, want, &out)
		}
	}
}
