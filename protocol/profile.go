package protocol

import (
	"fmt"
	"strings"
)

// Profile is a set of group rules for one kind of work.
type Profile struct {
	Name    string
	Meaning string     // the kind of work that the profile suits
	Rules   GroupRules // rules that are zero are not part of the profile
}

// WorkerProfile names the profile of a group that a worker creates, unless the worker states another.
const WorkerProfile = "jobs"

// Profiles lists all profiles. The broker does not know them; the client converts a profile to rules.
var Profiles = []Profile{
	{
		// A job whose lease expires five times probably hangs, and one that loses three sessions while it runs alone
		// probably crashes its workers. MaxTotalMs ends a job that would never finish.
		Name: WorkerProfile, Meaning: "jobs that take seconds to hours",
		Rules: GroupRules{
			MaxRenewals: UnlimitedRenewals, MaxTotalMs: 24 * 60 * 60 * 1000,
			HeartbeatMs: 5000, SessionTimeoutMs: 30_000,
			BackOff: BackOffExponentialAgain, BackOffMinMs: 1000, BackOffMaxMs: 2 * 60 * 60 * 1000,
			MaxFailures: 25, MaxExpiries: 5, MaxSessionLosses: 3,
		},
	},
	{
		// A handler that runs for minutes is a bug in such a group, so StalledMs and MaxTotalMs detect it early.
		Name: "events", Meaning: "large numbers of jobs that take milliseconds to seconds",
		Rules: GroupRules{
			InvisibleMs: 30_000, MaxTotalMs: 10 * 60 * 1000,
			HeartbeatMs: 3000, SessionTimeoutMs: 10_000,
			BackOff: BackOffExponentialAgain, BackOffMinMs: 1000, BackOffMaxMs: 10 * 60 * 1000,
			MaxFailures: 16, MaxExpiries: 5, MaxSessionLosses: 3,
			StalledMs: 60_000,
		},
	},
}

// Heartbeats lists named presets for the heartbeat interval and the session timeout.
var Heartbeats = []Profile{
	{Name: "realtime", Meaning: "hand-over within 3 s", Rules: GroupRules{HeartbeatMs: 1000, SessionTimeoutMs: 3000}},
	{Name: "standard", Meaning: "hand-over within 10 s", Rules: GroupRules{HeartbeatMs: 3000, SessionTimeoutMs: 10_000}},
	{Name: "tolerant", Meaning: "a worker may pause for less than 20 s", Rules: GroupRules{HeartbeatMs: 5000, SessionTimeoutMs: 30_000}},
}

// NamesOfProfiles returns the names of the profiles in list.
func NamesOfProfiles(list []Profile) []string {
	names := make([]string, len(list))
	for i := range list {
		names[i] = list[i].Name
	}
	return names
}

// ProfileNamed returns the entry of Profiles with the given name. The error lists the valid names.
func ProfileNamed(name string) (*Profile, error) { return findProfile(Profiles, "profile", name) }

// HeartbeatsNamed returns the entry of Heartbeats with the given name. The error lists the valid names.
func HeartbeatsNamed(name string) (*Profile, error) {
	return findProfile(Heartbeats, "heartbeats", name)
}

func findProfile(list []Profile, what, name string) (*Profile, error) {
	for i := range list {
		if list[i].Name == name {
			return &list[i], nil
		}
	}
	return nil, fmt.Errorf("unknown %s %q; there are %s", what, name, strings.Join(NamesOfProfiles(list), ", "))
}

// Complete returns r with its zero rules taken from p. Some rules come in pairs, such as the heartbeat interval and the
// session timeout. If r sets one of a pair and the other value of p conflicts with it, Complete leaves that other rule
// zero. One valid rule therefore never makes the result invalid.
func (p *Profile) Complete(r GroupRules) GroupRules {
	named := r
	for i := range Rules {
		if x := &Rules[i]; x.get(&r) == 0 {
			x.set(&r, x.get(&p.Rules))
		}
	}
	if r.FewHeartbeats() {
		r.HeartbeatMs, r.SessionTimeoutMs = named.HeartbeatMs, named.SessionTimeoutMs
	}
	if r.MaxInvisibleMs > 0 && r.InvisibleMs > r.MaxInvisibleMs || r.MaxTotalMs > 0 && uint64(r.InvisibleMs) > r.MaxTotalMs {
		r.InvisibleMs, r.MaxTotalMs = named.InvisibleMs, named.MaxTotalMs
	}
	if r.BackOffMinMs > r.BackOffMaxMs {
		r.BackOffMinMs, r.BackOffMaxMs = named.BackOffMinMs, named.BackOffMaxMs
	}
	return r
}
