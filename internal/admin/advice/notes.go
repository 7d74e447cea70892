package advice

import (
	"fmt"
	"time"

	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/protocol"
)

// addNotes adds notes on problems that no setting fixes, and on the costs of settings.
func (a *Advice) addNotes(info *protocol.ShowGroupAnswer, m *admin.GroupMeasures) {
	note := func(label, summary, command, format string, args ...any) {
		a.Notes = append(a.Notes, Note{label, summary, fmt.Sprintf(format, args...), command})
	}
	timeout := time.Duration(info.Rules.SessionTimeoutMs) * time.Millisecond
	if a.Rules.SessionTimeoutMs > 0 {
		timeout = time.Duration(a.Rules.SessionTimeoutMs) * time.Millisecond
	}
	if lease := time.Duration(a.Rules.InvisibleMs) * time.Millisecond; lease > 0 && lease < timeout*3/2 {
		note("Short leases", "they would end before a lost session does", "",
			"If the network fails, leases of %v end before sessions do (%v), and other workers get the messages. If "+
				"that is worse than a "+
				"hung handler keeping its message for a longer lease, use --invisible %v.",
			durationText(lease), timeout, durationText(roundUp(timeout*3/2)))
	}
	if m.ExpiredAlive > 0 {
		note("Expired leases", count(m.ExpiredAlive, "lease", "leases")+" ended while the consumer was alive",
			"leasemq lease list --group "+a.Group+" --sort held",
			"%s while the holder's session was alive, so other workers may have repeated the work. The lease is too "+
				"short, or a handler hangs.",
			count(m.ExpiredAlive, "lease has ended", "leases have ended"))
	}
	if m.AckedLate*100 > m.Work.Count {
		note("Late acks", count(m.AckedLate, "job", "jobs")+" used over 80% of the lease", "",
			"%d of %d messages were acked after more than 80%% of their lease had passed.",
			m.AckedLate, m.Work.Count)
	}
	if lost := m.RenewalsRefused - min(m.RenewalsUsedUp, m.RenewalsRefused); lost*100 > m.Renewals+lost {
		note("Late renewals", count(lost, "renewal", "renewals")+" came after the lease had ended", "",
			"%d of %d renewals were refused because the lease had ended: workers lose messages while they "+
				"work on them.",
			lost, m.Renewals+lost)
	}
	if m.SessionsExpired > 0 {
		note("Lost sessions", count(m.SessionsExpired, "consumer", "consumers")+" stopped sending heartbeats",
			"leasemq session list --group "+a.Group,
			"%s without heartbeats: workers died, or paused for longer than the session timeout (%v).",
			count(m.SessionsExpired, "session has ended", "sessions have ended"), time.Duration(info.Rules.SessionTimeoutMs)*time.Millisecond)
	}
	if m.Failures*10 > m.Work.Count {
		note("Frequent failures", fmt.Sprintf("%d%% of attempts failed", 100*m.Failures/(m.Failures+m.Work.Count)), "",
			"%s and %s: the work fails often.",
			count(m.Failures, "attempt has failed", "attempts have failed"), count(m.Work.Count, "message was acked", "messages were acked"))
	}
	if m.DeadMade > 0 {
		note("Dead jobs", count(m.DeadMade, "job", "jobs")+" became dead", "leasemq dlq list --group "+a.Group,
			"%s.", count(m.DeadMade, "message became a dead letter", "messages became dead letters"))
	}
	full := 0
	for i := range info.Cursors {
		if x := &info.Cursors[i]; x.Leased >= uint64(info.Rules.MaxInFlight) && x.End > x.Next {
			full++
		}
	}
	if full > 0 {
		note("In-flight limit", "it has stopped deliveries from "+count(uint64(full), "queue", "queues"),
			"leasemq group show "+a.Group,
			"Deliveries from %s have stopped although workers may be free: the group has reached its limit of %d "+
				"messages per queue (--max-in-flight).",
			count(uint64(full), "queue", "queues"), info.Rules.MaxInFlight)
	}
}
