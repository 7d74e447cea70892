package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/config/configfile"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/internal/text/timetext"
	"github.com/leasemq/leasemq/protocol"
)

// This file derives the flags and the output for a group's rules from the table protocol.Rules.

// unlimited means no limit in numeric flags, and no limit or forever in JSON.
const unlimited = -1

// earliest and latest name the two ends of a topic.
const earliest, latest = "earliest", "latest"

// forever means no limit in flags that take a duration.
const forever = "forever"

// spelled formats milliseconds as a duration, as in "1m30s".
func spelled(ms uint64) string {
	return (time.Duration(min(ms, math.MaxInt64/uint64(time.Millisecond))) * time.Millisecond).String()
}

// ruleFlag is the flag for one rule of a group. If it is not given, the broker uses the default or keeps the current
// value.
type ruleFlag struct {
	rule  *protocol.Rule
	typed string
	value uint64 // as in protocol.GroupRules
	// period is the flag of the period, if this is a rate. A value such as 100/m sets both.
	period    *ruleFlag
	impliedBy *protocol.Rule // the rate that has set this flag, if any
}

func (f *ruleFlag) String() string { return f.typed }

func (f *ruleFlag) Type() string {
	switch words := f.words(); {
	case f.rule.Unit == protocol.Switch:
		return "bool"
	case f.rule.Unit == protocol.Word:
		return strings.Join(words, "|")
	case f.rule.Unit == protocol.Milliseconds:
		return strings.Join(append([]string{"duration"}, words...), "|")
	case f.rule.Unit == protocol.Moment:
		return strings.Join(words, "|") + "|time"
	}
	return "number"
}

// words returns the values that shell completion offers.
func (f *ruleFlag) words() []string {
	switch {
	case f.rule.Unit == protocol.Moment:
		return []string{earliest, latest}
	case f.rule.Unit == protocol.Milliseconds && f.rule.Unlimited != 0:
		return []string{forever}
	}
	return f.rule.Words
}

func (f *ruleFlag) Set(s string) (err error) {
	switch f.rule.Unit {
	case protocol.Switch:
		on, err := configfile.ParseBool(s)
		if f.typed, f.value = s, 0; on {
			f.value = 1
		}
		return err
	case protocol.Milliseconds:
		before := f.value
		if f.typed, f.value, err = f.duration(s); err == nil && f.impliedBy != nil && f.value != before {
			return twoPeriods(f.impliedBy)
		}
	case protocol.Moment:
		f.typed, f.value, err = f.moment(s)
	case protocol.Word:
		i := slices.Index(f.rule.Words, s)
		if i < 0 {
			return fmt.Errorf("it is one of %s", strings.Join(f.rule.Words, ", "))
		}
		f.typed, f.value = s, uint64(i)
	default:
		f.typed, f.value, err = f.numberOrRate(s)
	}
	if err == nil && !f.rule.Set(new(protocol.GroupRules), f.value) {
		err = &strconv.NumError{Func: "ParseUint", Num: s, Err: strconv.ErrRange}
	}
	f.value = cmp.Or(f.value, f.rule.Zero) // in an update, 0 would mean "keep the current value"
	return err
}

func (f *ruleFlag) duration(s string) (typed string, ms uint64, err error) {
	if f.rule.Unlimited != 0 && s == forever {
		return s, f.rule.Unlimited, nil
	}
	d, err := parseDuration(s)
	switch {
	case err == nil && d >= 0 && d%time.Millisecond == 0 && (f.rule.Unlimited == 0 || uint64(d.Milliseconds()) >= f.rule.Least):
		return d.String(), uint64(d.Milliseconds()), nil
	case f.rule.Unlimited != 0:
		return "", 0, fmt.Errorf("a duration like 7d, of at least %s and in whole milliseconds, or %s is needed", spelled(f.rule.Least), forever)
	case err == nil && d > 0:
		return "", 0, errors.New("whole milliseconds are needed")
	}
	return "", 0, errDuration
}

func (f *ruleFlag) moment(s string) (typed string, ms uint64, err error) {
	switch s {
	case earliest:
		return s, f.rule.Zero, nil
	case latest:
		return s, f.rule.Unlimited, nil
	}
	t, err := parsePastMoment(s, time.Now())
	if err != nil || t.UnixMilli() < 1 {
		return "", 0, fmt.Errorf("%s, %s, or %w", earliest, latest, errMoment)
	}
	return s, uint64(t.UnixMilli()), nil
}

func (f *ruleFlag) numberOrRate(s string) (typed string, n uint64, err error) {
	if f.period != nil {
		var per time.Duration
		if s, per, err = timetext.Rate(s); err == nil && per != 0 {
			err = f.period.setPeriod(f.rule, per)
		}
		if err != nil {
			return "", 0, err
		}
	}
	if typed, n, err = f.number(s); errors.Is(err, strconv.ErrSyntax) {
		err = errors.New("a whole number is needed")
		if f.rule.IsBudget() {
			err = errBudget
		} else if f.rule.Period() != nil {
			err = errRate
		}
	}
	return typed, n, err
}

// setPeriod sets f to the period of a rate such as 100/m.
func (f *ruleFlag) setPeriod(rate *protocol.Rule, per time.Duration) error {
	if uint64(per.Milliseconds()) > f.rule.Most {
		return fmt.Errorf("the period can be at most %s", protocol.TextOfMs(f.rule.Most))
	}
	if f.typed != "" && f.value != uint64(per.Milliseconds()) {
		return twoPeriods(rate)
	}
	err := f.Set(per.String())
	f.impliedBy = rate
	return err
}

var (
	errRate   = errors.New("a whole number is needed, or a rate such as 20/m")
	errBudget = errors.New("a number of units with its period is needed, such as 90000/m, or -1 for no budget")
)

func twoPeriods(rate *protocol.Rule) error {
	return fmt.Errorf("--%s and --%s name different periods", rate.Flag, rate.Period().Flag)
}

func (f *ruleFlag) number(s string) (typed string, n uint64, err error) {
	if most := f.rule.Unlimited; most != 0 {
		n, err := strconv.ParseInt(s, 10, 64)
		switch {
		case err == nil && n == unlimited:
			return s, most, nil
		case err == nil && n == 0 && f.rule.Flag == "max-rate":
			return "", 0, errors.New("a rate of 0 would start no jobs: -1 removes the limit, and leasemq group pause " +
				"stops delivery")
		case err == nil && n == 0 && f.rule.Flag == "max-running":
			return "", 0, errors.New("a limit of 0 would start no jobs: -1 removes the limit, and leasemq group " +
				"pause stops delivery")
		case err == nil && n == 0 && f.rule.IsBudget():
			return "", 0, errors.New("a budget of 0 would start no jobs: -1 removes the budget, and leasemq group " +
				"pause stops delivery")
		case err == nil && (n < 0 || uint64(n) >= most):
			return "", 0, fmt.Errorf("1 to %d, or -1 for any number, are needed", most-1)
		}
		return s, uint64(n), err
	}
	n, err = strconv.ParseUint(s, 10, 64)
	return s, n, err
}

// ruleFlags are the flags of all rules.
type ruleFlags []*ruleFlag

func newRuleFlags(flags *pflag.FlagSet) (all ruleFlags) {
	for i := range protocol.Rules {
		x := &protocol.Rules[i]
		if x.Flag == "" {
			continue
		}
		usage := x.Meaning
		if x.Unit == protocol.Count && x.Unlimited != 0 {
			usage += ", -1 for any number"
		}
		if x.IsBudget() {
			usage += "; it needs its period, as in 90000/m"
		} else if period := x.Period(); period != nil {
			usage += "; 100/m also sets --" + period.Flag
		}
		byDefault := x.Default
		if x.Named { // the broker stores Default, but does not enforce it
			byDefault = x.Unlimited
		}
		f := &ruleFlag{rule: x}
		if x.Flag != "budget-per" && x.Flag != "key-budget-per" { // a budget must name its period
			usage += fmt.Sprintf(" (default %s)", x.Text(byDefault))
		}
		flags.Var(f, x.Flag, usage)
		if x.Unit == protocol.Switch {
			flags.Lookup(x.Flag).NoOptDefVal = "true"
		}
		all = append(all, f)
	}
	for _, f := range all {
		if period := f.rule.Period(); period != nil {
			f.period = all.named(period.Flag)
		}
	}
	return all
}

func (all ruleFlags) named(flag string) *ruleFlag {
	return all[slices.IndexFunc(all, func(f *ruleFlag) bool { return f.rule.Flag == flag })]
}

// rules returns the rules that were given as flags. The others are zero.
func (all ruleFlags) rules() (r protocol.GroupRules) {
	for _, f := range all {
		if f.typed != "" {
			f.rule.Set(&r, f.value)
		}
		if f.typed != "" && f.rule.Unit == protocol.Switch && f.value == 0 {
			r.Unordered = r.Unordered || f.rule.Flag == "ordered"
			r.Unassigned = r.Unassigned || f.rule.Flag == "assigned"
			r.Unfair = r.Unfair || f.rule.Flag == "fair"
		}
	}
	return r
}

// rulesShown are the rules of a group as they are printed.
type rulesShown protocol.GroupRules

// MarshalJSON writes the rules in the order of the table. Times are milliseconds.
func (s *rulesShown) MarshalJSON() ([]byte, error) {
	var b bytes.Buffer
	for i := range protocol.Rules {
		x := &protocol.Rules[i]
		if x.Flag == "" {
			continue
		}
		key := strings.ReplaceAll(x.Flag, "-", "_")
		v := x.Get((*protocol.GroupRules)(s))
		var value any = int64(min(v, math.MaxInt64))
		switch {
		case x.Unit == protocol.Word, x.Unit == protocol.Moment:
			value = x.Text(v)
		case x.Unit == protocol.Switch:
			value = v != 0
		case v != 0 && v == x.Unlimited:
			value = unlimited
		}
		if x.Unit == protocol.Milliseconds {
			key += "_ms"
		}
		text, err := json.Marshal(value)
		if err != nil {
			return nil, err
		}
		fmt.Fprintf(&b, ",%q:%s", key, text)
	}
	return append(append([]byte{'{'}, b.Bytes()[1:]...), '}'), nil
}

func (s *rulesShown) text(w io.Writer, sources plumbing.Sources) {
	r := (*protocol.GroupRules)(s)
	for i := range protocol.Rules {
		x := &protocol.Rules[i]
		label, text := strings.ReplaceAll(x.Flag, "-", " "), x.Shown(x.Get(r), sources[x.Number])
		switch v := x.Get(r); {
		case x.Flag == "":
			continue
		case x == protocol.HoldRule && protocol.IsProvisional(v, sources[x.Number]):
		case v != 0 && v == x.Unlimited && x.Unit == protocol.Milliseconds:
			text = forever
		case v != 0 && v == x.Unlimited:
			text = "any number"
		case v != 0 && x.Unit == protocol.Milliseconds:
			text = spelled(v)
		case v != 0 && x.Unit == protocol.Moment:
			text = time.UnixMilli(int64(v)).Format(time.DateTime)
		}
		switch x.Flag { // some rules share a line
		case "back-off":
			label, text = "back-off", fmt.Sprintf("%s, %s to %s", text, spelled(uint64(r.BackOffMinMs)), spelled(uint64(r.BackOffMaxMs)))
		case "max-failures":
			label = "max failures, expiries, session losses"
			text = attemptLimit(r.MaxFailures) + ", " + attemptLimit(r.MaxExpiries) + ", " + attemptLimit(r.MaxSessionLosses)
		case "max-in-flight":
			label = "max in flight per queue"
		case "max-rate", "max-key-rate":
			if x.Get(r) != 0 {
				text += " per " + spelled(cmp.Or(x.Period().Get(r), protocol.DefaultRatePerMs))
			}
		case "burst", "key-burst":
			if x.Get(r) <= 1 {
				continue
			}
		case "budget", "key-budget":
			if x.Get(r) == 0 {
				continue
			}
			text = protocol.TextOfBudget(uint32(x.Get(r)), uint32(x.Period().Get(r)))
		case "back-off-min", "back-off-max", "max-expiries", "max-session-losses", "rate-per", "key-rate-per",
			"budget-per", "key-budget-per":
			continue
		}
		fmt.Fprintf(w, "%s\t%s\n", label, text)
	}
}

// attemptLimit formats a limit on failures, expiries or session losses.
func attemptLimit(n uint8) string {
	if n == math.MaxUint8 {
		return "no limit"
	}
	return strconv.Itoa(int(n))
}

// profileFlag is a flag that selects a named set of rules. The flags of single rules override it.
type profileFlag struct {
	find    func(name string) (*protocol.Profile, error)
	names   []string
	profile *protocol.Profile // nil if the flag was not given
}

func newProfileFlag(flags *pflag.FlagSet) *profileFlag {
	f := &profileFlag{find: protocol.ProfileNamed, names: protocol.NamesOfProfiles(protocol.Profiles)}
	var usage []string
	for i := range protocol.Profiles {
		p := &protocol.Profiles[i]
		usage = append(usage, fmt.Sprintf("%s is for %s: %s", p.Name, p.Meaning, flagsOf(p)))
	}
	flags.Var(f, "profile", "named set of rules; other flags override single rules. "+strings.Join(usage, "; "))
	return f
}

func newHeartbeatsFlag(flags *pflag.FlagSet) *profileFlag {
	f := &profileFlag{find: protocol.HeartbeatsNamed, names: protocol.NamesOfProfiles(protocol.Heartbeats)}
	var usage []string
	for i := range protocol.Heartbeats {
		p := &protocol.Heartbeats[i]
		usage = append(usage, fmt.Sprintf("%s (%s): %s", p.Name, p.Meaning, flagsOf(p)))
	}
	flags.Var(f, "heartbeats",
		"named heartbeat interval and session timeout; their own flags override it. "+strings.Join(usage, "; "))
	return f
}

// flagsOf returns the command-line flags that are equivalent to p.
func flagsOf(p *protocol.Profile) string {
	var flags []string
	rules := p.Rules.WithDefaults()
	for i := range protocol.Rules {
		x := &protocol.Rules[i]
		value := x.Text(x.Get(&rules))
		switch v := x.Get(&p.Rules); {
		case v == 0:
			continue
		case v == x.Unlimited:
			value = fmt.Sprint(unlimited)
		}
		flags = append(flags, "--"+x.Flag+" "+value)
	}
	return strings.Join(flags, " ")
}

func (f *profileFlag) Type() string    { return strings.Join(f.words(), "|") }
func (f *profileFlag) words() []string { return f.names }

func (f *profileFlag) String() string {
	if f.profile == nil {
		return ""
	}
	return f.profile.Name
}

func (f *profileFlag) Set(name string) (err error) {
	f.profile, err = f.find(name)
	return err
}

// complete returns r with its unset rules filled in from the profile.
func (f *profileFlag) complete(r protocol.GroupRules) protocol.GroupRules {
	if f.profile == nil {
		return r
	}
	return f.profile.Complete(r)
}

// leaseRules are the flags of rules about leases and dead letters, which an assigned group does not have.
var leaseRules = []string{
	"invisible", "max-invisible", "max-renewals", "max-total", "back-off", "back-off-min", "back-off-max",
	"max-failures", "max-expiries", "max-session-losses", "max-in-flight", "dead-for", "on-dead", "on-stalled",
	"keep-results",
}

// warnOfRules warns about rules that the broker accepted but that will not have the expected effect. It fetches the
// group, because only the broker knows the rules that the command did not name. heartbeats is the value of
// --heartbeats, or nil.
func (a *app) warnOfRules(ctx context.Context, c *client.Client, group string, asked *protocol.GroupRules, flags ruleFlags, heartbeats *protocol.Profile) {
	g, err := plumbing.ShowGroup(ctx, c, group)
	if err != nil { // the change has succeeded anyway
		return
	}
	if (asked.HeartbeatMs > 0 || asked.SessionTimeoutMs > 0) && g.Rules.FewHeartbeats() {
		a.note(
			"leasemq: the session timeout of %v is shorter than three heartbeat intervals of %v: a late heartbeat "+
				"can end the session of a healthy consumer",
			spelled(uint64(g.Rules.SessionTimeoutMs)), spelled(uint64(g.Rules.HeartbeatMs)))
	}
	if named := flags.rules(); heartbeats != nil && (named.HeartbeatMs == 0 && g.Rules.HeartbeatMs != heartbeats.Rules.HeartbeatMs ||
		named.SessionTimeoutMs == 0 && g.Rules.SessionTimeoutMs != heartbeats.Rules.SessionTimeoutMs) {
		a.note("leasemq: --heartbeats %s has no effect, since fewer than three heartbeats would fit into the session timeout: the interval is %v, and the timeout %v",
			heartbeats.Name, spelled(uint64(g.Rules.HeartbeatMs)), spelled(uint64(g.Rules.SessionTimeoutMs)))
	}
	for _, f := range flags {
		switch name := f.rule.Flag; {
		case f.typed == "":
		case g.Rules.Assigned && slices.Contains(leaseRules, name):
			a.note("leasemq: --%s has no effect while the group is assigned: it has no leases and no dead letters", name)
		case name == "from" && len(g.Cursors) > 0:
			a.note("leasemq: --from has no effect on the topics that the group already reads; use leasemq group reset")
		case name == "move-within" && !g.Rules.Assigned:
			a.note("leasemq: --move-within has no effect without --assigned")
		case name == "rate-per" && g.Rules.MaxRate == 0:
			a.note("leasemq: --rate-per has no effect without --max-rate")
		case name == "budget-per" && g.Rules.Budget == 0, name == "key-budget-per" && g.Rules.KeyBudget == 0:
			a.note("leasemq: --%s has no effect without --%s", name, strings.TrimSuffix(name, "-per"))
		case name == "burst" && g.Rules.Burst > 1 && g.Rules.MaxRate == 0:
			a.note("leasemq: --burst has no effect without --max-rate; the burst of each key is --key-burst")
		case name == "key-burst" && g.Rules.KeyBurst > 1 && g.Rules.MaxKeyRate == 0:
			a.note("leasemq: without --max-key-rate, --key-burst applies only to the keys that have a rate of their own")
		case name == "key-rate-per" && g.Rules.MaxKeyRate == 0:
			a.note("leasemq: --key-rate-per has no effect without --max-key-rate")
		case f.period != nil && f.rule.Get(&g.Rules) != 0 && f.period.rule.Get(asked) == 0 &&
			f.period.rule.Get(&g.Rules) > protocol.DefaultRatePerMs:
			a.note("leasemq: the rate is now %d per %s, because the group keeps its --%s", f.rule.Get(&g.Rules),
				spelled(f.period.rule.Get(&g.Rules)), f.period.rule.Flag)
		case name == "on-dead" && g.Rules.OnDead == protocol.OnDeadHold && !g.Rules.Ordered:
			a.note("leasemq: --on-dead hold has no effect without --ordered")
		}
	}
}

// A command that changes more than its flags name says so on standard error.

// noteUnnamedRules lists the rules of a group that a profile has changed. before is the group before the update.
func (a *app) noteUnnamedRules(ctx context.Context, c *client.Client, before *protocol.ShowGroupAnswer, flags ruleFlags) {
	after, err := showEnforced(ctx, c, before.Name)
	if err != nil { // the update has succeeded anyway
		return
	}
	var changes []string
	for _, f := range flags {
		x := f.rule
		was, is := x.Text(x.Get(&before.Rules)), x.Text(x.Get(&after.Rules))
		// The remaining pause and the start time change with the clock.
		if f.typed == "" && was != is && x.Flag != "pause" && x.Unit != protocol.Moment {
			changes = append(changes, fmt.Sprintf("--%s from %s to %s", x.Flag, was, is))
		}
	}
	if len(changes) > 0 {
		a.note("leasemq: this also changed %s", strings.Join(changes, ", "))
	}
}
