package summary

import (
	"time"

	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// These are the thresholds of the alerts in deploy/prometheus/alerts.yml.
const (
	largeLag  = 10 * time.Second
	largeSkew = 500 * time.Millisecond
)

// MemberProblems names what is wrong with a node of a cluster. The result is never nil.
func MemberProblems(m admin.Member) []string {
	problems := []string{}
	for _, x := range []struct {
		has  bool
		name string
	}{
		{m.Role == protocol.RoleUnreachable, "unreachable"},
		{m.Problem != "", m.Problem},
		{m.Diverged, "state diverged"},
		{m.DiskShort, "disk full"},
		{m.Role == protocol.RoleFollower && m.Lag > largeLag, "lagging"},
		{m.ClockSkew.Abs() > largeSkew, "clock differs"},
		{m.OtherSettings != "", "settings differ (" + m.OtherSettings + ")"},
		{m.Format != 0 && m.Format < codec.NewestFormat, "older release"},
	} {
		if x.has {
			problems = append(problems, x.name)
		}
	}
	return problems
}
