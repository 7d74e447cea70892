package work

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"github.com/leasemq/leasemq/internal/work/declare"
	"github.com/leasemq/leasemq/protocol"
)

// statedRules are the group rules of a ready line. Each value is a string, number or boolean in the syntax of its flag.
type statedRules map[string]json.RawMessage

// ParseRules converts flags of "leasemq group create", given by name without dashes, to rules. stated has the rules that
// the flags set one by one, and all also has those of the profile.
type ParseRules func(flags map[string]string) (stated, all protocol.GroupRules, err error)

// flagsByGroup merges the rules of the subscriptions of each group. It omits groups without rules.
func flagsByGroup(subscriptions []subscription) (map[string]map[string]string, error) {
	groups := map[string]map[string]string{}
	for _, s := range subscriptions {
		for name, raw := range s.Rules {
			value := string(raw)
			json.Unmarshal(raw, &value) // removes the quotes of a string, and leaves other values as they are
			if groups[s.Group] == nil {
				groups[s.Group] = map[string]string{}
			}
			flag := strings.ReplaceAll(name, "_", "-")
			if other, ok := groups[s.Group][flag]; ok && other != value {
				return nil, fmt.Errorf("group %s: the rule %.40s is stated as both %.40s and %.40s", s.Group, flag, other, value)
			}
			groups[s.Group][flag] = value
		}
	}
	return groups, nil
}

// prepareGroups creates or changes the groups for which a process has stated rules, retries or timeouts. It waits for a
// broker that is down until ctx ends. An error means that a restart of the process would not help.
func (r *runner) prepareGroups(ctx context.Context, subscriptions []subscription) error {
	groups, err := r.groupsOf(subscriptions)
	if err != nil {
		return err
	}
	for _, g := range groups {
		current, err := g.Apply(ctx, r.client, r.Logger)
		if ctx.Err() != nil {
			return nil
		}
		if err != nil {
			return fmt.Errorf("cannot set up group %s with the stated rules: %w", g.Name, err)
		}
		r.warnAboutDifferences(g.Name, g.Stated, current)
		if _, warned := r.ruleWarnings.LoadOrStore(g.Name+" limits", true); !warned {
			g.WarnAboutLimits(r.Logger, current)
		}
	}
	return nil
}

// groupsOf returns what the subscriptions say about their groups, by name. It omits the groups of which they say nothing.
func (r *runner) groupsOf(subscriptions []subscription) (map[string]declare.Group, error) {
	flags, err := flagsByGroup(subscriptions)
	if err != nil {
		return nil, err
	}
	groups := map[string]declare.Group{}
	for _, s := range subscriptions {
		g := groups[s.Group]
		for tag, n := range s.Retries {
			if n < 0 || n > declare.MaxRetries {
				return nil, fmt.Errorf("group %s: the tag %.40q has %d retries, but must have 0 to %d", s.Group, tag, n, declare.MaxRetries)
			}
			g.Retries = max(g.Retries, n)
		}
		for _, ms := range s.TimeoutsMs {
			g.Timeout = max(g.Timeout, time.Duration(ms)*time.Millisecond)
		}
		if g == (declare.Group{}) && flags[s.Group] == nil {
			continue
		}
		if g.Stated, g.All, err = r.ParseRules(flags[s.Group]); err != nil {
			return nil, fmt.Errorf("group %s: %w", s.Group, err)
		}
		if profile, ok := flags[s.Group]["profile"]; ok {
			r.profiles.Store(s.Group, profile)
		}
		g.Name = s.Group
		groups[s.Group] = g
	}
	return groups, nil
}

// warnAboutDifferences logs each stated rule that the group does not have.
func (r *runner) warnAboutDifferences(group string, stated, current protocol.GroupRules) {
	wanted := stated.Merge(current)
	for i := range protocol.Rules {
		x := &protocol.Rules[i]
		has, wants := x.Text(x.Get(&current)), x.Text(x.Get(&wanted))
		if has == wants || x.Flag == "" || x.Unit == protocol.Moment { // "latest" is stored as a time
			continue
		}
		if _, warned := r.ruleWarnings.LoadOrStore(group+" "+x.Flag, true); !warned {
			r.Logger.Warn("the group exists and keeps its rule, which differs from the stated one",
				"group", group, "rule", x.Flag, "value", has, "stated", wants,
				"hint", fmt.Sprintf("change it with leasemq group update %s --%s", group, x.Flag))
		}
	}
}
