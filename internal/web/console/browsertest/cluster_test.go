package browsertest

import (
	"testing"

	"github.com/leasemq/leasemq"
	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/internal/web/console/consoletest"
	"github.com/leasemq/leasemq/protocol"
)

func TestClusterPage(t *testing.T) {
	s := serve(t, t.TempDir(), "", func(o *broker.Options) {
		o.Internal.FrontStats = func() []protocol.Stat {
			return []protocol.Stat{{Name: "cluster_voters", Value: 3}, {Name: "cluster_unreachable", Value: 1}}
		}
		o.Internal.Members = func() protocol.ListMembersAnswer {
			return protocol.ListMembersAnswer{LeaderChanges: 2, CommitUs: 1800, Members: []protocol.Member{
				{Name: "a", Role: protocol.RoleLeader, Position: 8192},
				{Name: "b", Role: protocol.RoleFollower, Position: 6144, LagBytes: 2048, LagMs: 40, SkewMs: -2000},
				{Name: consoletest.Hostile},
			}, Details: []protocol.MemberDetails{{Version: "7.1.0"}, {}, {}}}
		}
	})
	t.Cleanup(s.Stop)
	b := openTab(t, s.Web.URL)
	b.shows("nodes unreachable")
	b.until(`document.querySelector("footer").innerText == "leasemq ` + leasemq.Version() + `"`)
	b.do(`document.querySelector('a[href="#/cluster"]').click()`)
	for _, text := range []string{"2 of 3", "1.8 ms", "2.0 KiB, 40 ms", "-2.0 s", "clock differs", "unknown", "7.1.0", consoletest.Hostile} {
		b.shows(text)
	}
}
