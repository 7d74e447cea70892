package work

import (
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"github.com/leasemq/leasemq/internal/work/declare"
	"github.com/leasemq/leasemq/protocol"
)

// statedRules are the group rules of a ready line. Each value is a string, number or boolean in the syntax of its flag.
type statedRules map[string]json.RawMessage

// ParseRules converts flags of "leasemq group create", given by name without dashes, to the rules that they set one by one. It
// also checks the flag "profile".
type ParseRules func(flags map[string]string) (protocol.GroupRules, error)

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

// statedGroup is what all subscriptions of a group say about it.
type statedGroup struct {
	declare.Worker
	profile string // or empty
}

// groupsOf returns what the subscriptions say about their groups, by name.
func (r *runner) groupsOf(subscriptions []subscription) (map[string]statedGroup, error) {
	flags, err := flagsByGroup(subscriptions)
	if err != nil {
		return nil, err
	}
	groups := map[string]statedGroup{}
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
		if flags[s.Group] != nil {
			if g.Stated, err = r.ParseRules(flags[s.Group]); err != nil {
				return nil, fmt.Errorf("group %s: %w", s.Group, err)
			}
			g.profile = flags[s.Group]["profile"]
		}
		groups[s.Group] = g
	}
	return groups, nil
}
