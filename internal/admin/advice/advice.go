// Package advice recommends the lease length, the renewals and the session timeout of a group from the broker's
// measurements of that group, and explains each recommendation. It only computes, and changes nothing.
package advice

import (
	"fmt"
	"time"

	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/protocol"
)

// Options hold the inputs that the broker does not measure with acks.
type Options struct {
	Network time.Duration // the longest time that an ack may need to reach the broker
	Margin  time.Duration // added to every lease for safety
	// Held is the age of the group's oldest current lease, which the measurements of acked messages do not include.
	Held time.Duration
}

// Defaults suit workers and brokers in one region.
var Defaults = Options{Network: 700 * time.Millisecond, Margin: 500 * time.Millisecond}

// Advice holds the recommendations for a group.
type Advice struct {
	Group    string   `json:"group"`
	Measured Measured `json:"measured"`
	// AcksNeeded is the number of measured acks that a recommendation of the lease length requires.
	AcksNeeded uint64 `json:"acks_needed"`
	// Changes lists the settings that should change. Command is the command that applies them, or "" if there are none.
	Changes []Change `json:"changes"`
	Command string   `json:"command,omitempty"`
	// Notes are further conclusions from the measurements.
	Notes []Note `json:"notes"`
	// Rules has the changed settings for plumbing.UpdateGroup, and zeros for the others.
	Rules protocol.GroupRules `json:"-"`
}

// Measured holds the measurements on which the advice is based. Times are in milliseconds.
type Measured struct {
	SinceMs int64  `json:"since_ms"` // length of the measured period
	Acks    uint64 `json:"acks"`     // number of acked messages
	// These are the percentiles and the maximum of the time from the delivery of a message to its ack.
	P50Ms     int64 `json:"p50_ms"`
	P99Ms     int64 `json:"p99_ms"`
	P999Ms    int64 `json:"p99_9_ms"`
	LongestMs int64 `json:"longest_ms"`
	PauseMs   int64 `json:"pause_ms"` // the longest delay of a heartbeat
}

// Change recommends a new value for one flag of "leasemq group update".
type Change struct {
	Flag  string `json:"flag"`
	Is    string `json:"is"`
	ToBe  string `json:"to_be"`
	Why   string `json:"why"`
	value uint64
}

// Note is an observation about a group. Command, if not empty, shows more about it.
type Note struct {
	// Label and Summary are a few words each, for lists that show Text only on request.
	Label   string `json:"-"`
	Summary string `json:"-"`
	Text    string `json:"text"`
	Command string `json:"command,omitempty"`
}

// For returns the advice for a group. info is the result of client.Client.ShowGroup.
func For(info *protocol.ShowGroupAnswer, m *admin.GroupMeasures, o Options) *Advice {
	now, t, acks := info.Rules, timesOf(m, o), m.Work.Count
	a := &Advice{Group: info.Name, AcksNeeded: EnoughAcks, Changes: []Change{}, Notes: []Note{}, Measured: Measured{
		m.Since.Milliseconds(), acks, m.Work.Quantile(0.5).Milliseconds(), t.P99.Milliseconds(), t.P999.Milliseconds(), m.Work.Longest.Milliseconds(), t.Pause.Milliseconds(),
	}}
	hours := acks >= acksForP99 && t.P99 > longestLease // the 99.9th percentile would not change the advice
	switch {
	case acks >= EnoughAcks || hours:
		if hours {
			a.AcksNeeded = acksForP99
		}
		a.setLease(&now, LeaseFor(t), t.Longest, m)
	case m.RenewalsUsedUp > 0:
		a.change(&now, "max-renewals", uint64(protocol.UnlimitedRenewals), usedUp(m, &now))
	}
	a.setHeartbeats(&now, m)
	if o.Held > m.Work.Longest {
		a.Notes = append(a.Notes, Note{
			"Long lease", fmt.Sprintf("one job has been leased for %v", short(o.Held)),
			fmt.Sprintf(
				"A message has been leased for %v, longer than any acked message. It is a long job, or its "+
					"handler hangs.",
				short(o.Held)),
			"leasemq lease list --group " + a.Group + " --sort held",
		})
	}
	a.addNotes(info, m)
	if len(a.Changes) > 0 {
		a.Command = "leasemq group update " + a.Group
		for _, x := range a.Changes {
			a.Command += " --" + x.Flag + " " + x.ToBe
		}
	}
	return a
}

// change recommends a value for the rule with the given flag, unless now already has it. It updates now.
func (a *Advice) change(now *protocol.GroupRules, flag string, value uint64, why string) {
	for i := range protocol.Rules {
		x := &protocol.Rules[i]
		if x.Flag != flag || x.Get(now) == value {
			continue
		}
		c := Change{Flag: flag, Is: x.Text(x.Get(now)), ToBe: flagValue(x, value), Why: why, value: value}
		x.Set(&a.Rules, value)
		x.Set(now, value)
		a.Changes = append(a.Changes, c)
	}
}

// flagValue formats the value of a rule as its flag accepts it.
func flagValue(x *protocol.Rule, value uint64) string {
	switch {
	case x.Unit == protocol.Count && value == x.Unlimited:
		return "-1"
	case x.Unit == protocol.Milliseconds:
		return durationText(time.Duration(value) * time.Millisecond)
	}
	return fmt.Sprint(value)
}

// setLease recommends the lease l, and the limits on renewals and total time that it needs. seen is the longest time
// that a message has taken so far, acked or not.
func (a *Advice) setLease(now *protocol.GroupRules, l Lease, seen time.Duration, m *admin.GroupMeasures) {
	a.change(now, "invisible", ms(l.Length), l.Why)
	if now.MaxInvisibleMs < now.InvisibleMs {
		a.change(now, "max-invisible", ms(l.Length), "The maximum must be at least as long as the lease.")
	}
	longest := 2 * seen
	carries := renewedLength(l.Length, time.Duration(now.MaxInvisibleMs)*time.Millisecond, int(now.MaxRenewals))
	switch {
	case now.MaxRenewals == protocol.UnlimitedRenewals:
	case m.RenewalsUsedUp > 0:
		a.change(now, "max-renewals", uint64(protocol.UnlimitedRenewals), usedUp(m, now))
	case l.Renewed && carries < longest:
		a.change(now, "max-renewals", uint64(protocol.UnlimitedRenewals), fmt.Sprintf(
			"%s a lease for %v, and messages have taken up to %v.", count(uint64(now.MaxRenewals), "renewal carries", "renewals carry"), short(carries), short(seen)))
	}
	total := time.Duration(min(now.MaxTotalMs, 1<<40)) * time.Millisecond
	switch {
	case l.Cap > 0 && (total == 0 || total < l.Cap):
		a.change(now, "max-total", ms(l.Cap),
			"This is twice the longest time seen, so it stops only jobs that would never end.")
	case total > 0 && total < max(longest, l.Length):
		a.change(now, "max-total", ms(roundUp(max(longest, l.Length))), fmt.Sprintf("Messages have taken up to %v, which is close to the cap.", short(seen)))
	}
}

func usedUp(m *admin.GroupMeasures, now *protocol.GroupRules) string {
	return fmt.Sprintf("%s refused because the %d that the group allows were used up.",
		count(m.RenewalsUsedUp, "renewal was", "renewals were"), now.MaxRenewals)
}

func ms(d time.Duration) uint64 { return uint64(d.Milliseconds()) }

// Sentences describes the measurements in words.
func (a *Advice) Sentences() []string {
	m := &a.Measured
	// Times below 1 ms are measured as 0.
	of := func(ms int64) time.Duration { return short(time.Duration(max(ms, 1)) * time.Millisecond) }
	list := []string{fmt.Sprintf(
		"Of %s in the last %v, half took up to %v from delivery to ack, 99%% up to %v, and 99.9%% up to %v. The "+
			"longest took %v.",
		count(m.Acks, "message", "messages"), of(m.SinceMs), of(m.P50Ms), of(m.P99Ms), of(m.P999Ms), of(m.LongestMs))}
	if m.Acks < a.AcksNeeded {
		list = append(list, fmt.Sprintf(
			"That is too few to recommend a lease length: %d messages are needed, there are %d.", a.AcksNeeded, m.Acks))
	}
	return list
}

// short rounds a duration to about three significant digits.
func short(d time.Duration) time.Duration {
	switch {
	case d >= time.Minute:
		return d.Round(time.Second)
	case d >= time.Second:
		return d.Round(10 * time.Millisecond)
	}
	return d.Round(time.Millisecond)
}

// durationText formats a duration without trailing zero units, as in "5m".
func durationText(d time.Duration) string { return protocol.TextOfMs(ms(d)) }

func count(n uint64, one, more string) string {
	if n == 1 {
		return "1 " + one
	}
	return fmt.Sprintf("%d %s", n, more)
}
