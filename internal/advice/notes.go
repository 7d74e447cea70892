package advice

import (
	"fmt"
	"time"

	"github.com/leasemq/leasemq/client"
)

// addNotes says what no setting mends, or what a setting costs.
func (a *Advice) addNotes(info *client.GroupInfo, m *client.GroupMeasures) {
	note := func(command, format string, args ...any) {
		a.Notes = append(a.Notes, Note{fmt.Sprintf(format, args...), command})
	}
	timeout := time.Duration(info.Rules.SessionTimeoutMs) * time.Millisecond
	if a.Rules.SessionTimeoutMs > 0 {
		timeout = time.Duration(a.Rules.SessionTimeoutMs) * time.Millisecond
	}
	if lease := time.Duration(a.Rules.InvisibleMs) * time.Millisecond; lease > 0 && lease < timeout*3/2 {
		note("", "Leases of %v end before sessions do (%v) when the network is gone, and the messages are given to others. If that is worse than a "+
			"handler that hangs, which keeps its message as long as its lease lasts, take --invisible %v.", spelled(lease), timeout, spelled(roundUp(timeout*3/2)))
	}
	if m.ExpiredAlive > 0 {
		note("leasemq lease list --group "+a.Group+" --sort held", "%s while the session of the holder lived, so others may have done the same work. The lease is too short, or a handler hangs.",
			count(m.ExpiredAlive, "lease has ended", "leases have ended"))
	}
	if m.AckedLate*100 > m.Work.Count {
		note("", "%d of %d messages were acked when more than 0.8 of their lease was over.", m.AckedLate, m.Work.Count)
	}
	if lost := m.RenewalsRefused - min(m.RenewalsUsedUp, m.RenewalsRefused); lost*100 > m.Renewals+lost {
		note("", "%d of %d renewals were refused as the lease had ended: workers lose messages that they work on.", lost, m.Renewals+lost)
	}
	if m.SessionsExpired > 0 {
		note("leasemq session list --group "+a.Group, "%s in silence: workers that died, or pauses longer than the session timeout (%v).",
			count(m.SessionsExpired, "session has ended", "sessions have ended"), time.Duration(info.Rules.SessionTimeoutMs)*time.Millisecond)
	}
	if m.Failures*10 > m.Work.Count {
		note("", "%s and %s: the work fails often.", count(m.Failures, "attempt has failed", "attempts have failed"), count(m.Work.Count, "message was acked", "messages were acked"))
	}
	if m.DeadMade > 0 {
		note("leasemq dlq list --group "+a.Group, "%s.", count(m.DeadMade, "message became a dead letter", "messages became dead letters"))
	}
	full := 0
	for i := range info.Cursors {
		if x := &info.Cursors[i]; x.Leased >= uint64(info.Rules.MaxInFlight) && x.End > x.Next {
			full++
		}
	}
	if full > 0 {
		note("leasemq group show "+a.Group, "Messages wait on %s though workers may be free: the group holds as many as it may, %d a queue (--max-in-flight).",
			count(uint64(full), "queue", "queues"), info.Rules.MaxInFlight)
	}
}
