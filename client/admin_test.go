package client

import (
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

func TestAdminCalls(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		c, p := b.client(Options{})
		call := func(op protocol.Opcode, request, answer protocol.Body, f func() error) {
			t.Helper()
			wait := going(f)
			p.answer(p.expect(op, request), protocol.OK, answer)
			ok(t, wait())
		}
		ctx := t.Context()
		var create protocol.CreateTopicRequest
		call(protocol.OpCreateTopic, &create, nil, func() error { return c.CreateTopicWith(ctx, "t", TopicOptions{Queues: 4}) })
		var update protocol.UpdateTopicRequest
		call(protocol.OpUpdateTopic, &update, nil, func() error { return c.UpdateTopicWith(ctx, "%DLQ%g", TopicOptions{Queues: 8}) })
		var name protocol.NameRequest
		var group protocol.GroupRequest
		var put protocol.PutRulesRequest
		call(protocol.OpPutRules, &put, nil, func() error { return c.CreateGroupWith(ctx, "g", GroupOptions{MaxRenewals: 5}) })
		if create.UniqueKeyMs != 0 || update.UniqueKeyMs != 0 {
			t.Errorf("got %+v, %+v", create, update)
		}
		if create.Queues != 4 || update.Name != "%DLQ%g" || put.Name != "g" || !put.Create {
			t.Errorf("got %+v, %+v, %+v", create, update, put)
		}
		call(protocol.OpCreateTopic, &create, nil, func() error {
			return c.CreateTopicWith(ctx, "u", TopicOptions{Queues: 2, UniqueKeyFor: time.Hour})
		})
		call(protocol.OpUpdateTopic, &update, nil, func() error {
			return c.UpdateTopicWith(ctx, "u", TopicOptions{UniqueKeyFor: time.Minute})
		})
		if create != (protocol.CreateTopicRequest{Name: "u", Queues: 2, UniqueKeyMs: 3_600_000}) ||
			update != (protocol.UpdateTopicRequest{Name: "u", UniqueKeyMs: 60_000}) {
			t.Errorf("got %+v, %+v", create, update)
		}
		call(protocol.OpUpdateGroup, &group, nil, func() error { return c.UpdateGroupWith(ctx, "g", GroupOptions{MaxExpiries: 2}) })
		call(protocol.OpListTopics, nil, &protocol.ListTopicsAnswer{Topics: []protocol.TopicInfo{{Name: "t"}}}, func() error {
			topics, err := c.ListTopics(ctx)
			if len(topics) != 1 || topics[0].Name != "t" {
				t.Errorf("got %+v", topics)
			}
			return err
		})
		call(protocol.OpListGroups, nil, &protocol.ListGroupsAnswer{Groups: []protocol.GroupSummary{{Name: "g"}}}, func() error {
			groups, err := c.listGroups(ctx)
			if len(groups) != 1 || groups[0].Name != "g" {
				t.Errorf("got %+v", groups)
			}
			return err
		})
		// An answer longer than the read buffer.
		long := make([]protocol.Stat, 3000)
		for i := range long {
			long[i] = protocol.Stat{Name: "a.rather.long.name", Value: uint64(i)}
		}
		call(protocol.OpStats, nil, &protocol.StatsAnswer{Stats: long}, func() error {
			stats, err := c.stats(ctx)
			if len(stats) != 3000 || stats[2999].Value != 2999 {
				t.Errorf("%d figures", len(stats))
			}
			return err
		})
		call(protocol.OpShowGroup, &name, &protocol.ShowGroupAnswer{Name: "g", Version: 3, Rules: protocol.GroupRules{BackOff: protocol.BackOffFixed, HoldMs: 7}}, func() error {
			info, err := c.ShowGroup(ctx, "g")
			if info.Version != 3 || info.Rules.BackOff != BackOffFixed || info.Rules.HoldMs != 7 || info.Rules.RatePerMs != protocol.DefaultRatePerMs {
				t.Errorf("got %+v", info)
			}
			return err
		})
		for _, err := range []error{c.CreateTopicWith(ctx, "a b", TopicOptions{Queues: 1}), c.CreateTopicWith(ctx, "t", TopicOptions{Queues: -1}), c.UpdateTopicWith(ctx, "t", TopicOptions{Queues: 70_000}),
			c.UpdateTopicWith(ctx, "t", TopicOptions{Queues: -1}), c.UpdateTopicWith(ctx, "t", TopicOptions{}),
			c.CreateTopicWith(ctx, "t", TopicOptions{Queues: 1, UniqueKeyFor: 31 * 24 * time.Hour}),
			c.UpdateTopicWith(ctx, "t", TopicOptions{UniqueKeyFor: time.Microsecond}),
			c.UpdateTopicWith(ctx, "t", TopicOptions{UniqueKeyFor: -time.Second}),
			c.CreateGroupWith(ctx, "%g", GroupOptions{})} {
			wantErr(t, err, ErrInvalid)
		}
		p.quiet()
		wait := going(func() error { return c.CreateTopicWith(ctx, "t", TopicOptions{Queues: 1}) })
		p.refuse(p.expect(protocol.OpCreateTopic, nil), protocol.TopicExists, "t")
		var status *StatusError
		if err := wait(); !asStatus(err, &status) || status.Status != StatusTopicExists {
			t.Errorf("got %v", err)
		}
	})
}

func asStatus(err error, e **StatusError) bool {
	s, ok := err.(*StatusError)
	*e = s
	return ok
}

func TestGroupRulesHasEveryStoredRule(t *testing.T) {
	onlyInUpdates := []string{"Unordered", "Unassigned", "Unfair"}
	for rule := range reflect.TypeFor[protocol.GroupRules]().Fields() {
		if _, found := reflect.TypeFor[GroupRules]().FieldByName(rule.Name); found == slices.Contains(onlyInUpdates, rule.Name) {
			t.Errorf("GroupRules has the field %s: %t", rule.Name, found)
		}
	}
}
