package work

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/work/declare"
	"github.com/leasemq/leasemq/protocol"
)

// statedRules are the group rules of a ready line. Each value is a string, number or boolean in the syntax of its flag.
type statedRules map[string]json.RawMessage

// ParseRules converts flags of "leasemq group create", given by name without dashes, to rules. stated has the rules that
// the flags set one by one, and all also has those of the profile.
type ParseRules func(flags map[string]string) (stated, all client.GroupRules, err error)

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

// createGroups creates the missing groups for which a process has stated rules or retries. It waits for a broker that is
// down until ctx ends. An error means that a restart of the process would not help.
func (r *runner) createGroups(ctx context.Context, subscriptions []subscription) error {
	groups, err := flagsByGroup(subscriptions)
	if err != nil {
		return err
	}
	retries := map[string]int{}
	for _, s := range subscriptions {
		for tag, n := range s.Retries {
			if n < 0 || n > declare.MaxRetries {
				return fmt.Errorf("group %s: the tag %.40q has %d retries, but must have 0 to %d", s.Group, tag, n, declare.MaxRetries)
			}
			retries[s.Group] = max(retries[s.Group], n)
		}
		if retries[s.Group] > 0 && groups[s.Group] == nil {
			groups[s.Group] = map[string]string{}
		}
	}
	type rules struct{ stated, all client.GroupRules }
	parsed := map[string]rules{}
	for group, flags := range groups {
		stated, all, err := r.ParseRules(flags)
		if err != nil {
			return fmt.Errorf("group %s: %w", group, err)
		}
		if stated.MaxFailures == 0 {
			declare.AllowRetries(&all, retries[group])
		}
		parsed[group] = rules{stated, all}
		if profile, ok := flags["profile"]; ok {
			r.profiles.Store(group, profile)
		}
	}
	for group, rules := range parsed {
		current, err := declare.Group(ctx, r.client, r.Logger, group, rules.all)
		if ctx.Err() != nil {
			return nil
		}
		if len(groups[group]) == 0 && errors.Is(err, client.ErrNotAllowed) {
			continue // a user who may not look at the group may still consume from it
		}
		if err != nil {
			return fmt.Errorf("cannot create group %s with the stated rules: %w", group, err)
		}
		r.warnAboutDifferences(group, rules.stated, current)
		if _, warned := r.ruleWarnings.LoadOrStore(group+" retries", true); !warned {
			declare.WarnAboutRetries(r.Logger, group, current, retries[group])
		}
	}
	return nil
}

// warnAboutDifferences logs each stated rule that the group does not have.
func (r *runner) warnAboutDifferences(group string, stated, current client.GroupRules) {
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
