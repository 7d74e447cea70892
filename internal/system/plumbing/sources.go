package plumbing

import (
	"context"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/protocol"
)

// PutRules creates a group with the rules all, or changes those rules. The rules in named become the operator's. The others
// come from a profile, and stay until a worker states another value.
func PutRules(ctx context.Context, c *client.Client, create bool, group string, named, all protocol.GroupRules) error {
	return clienthook.Of(c).PutRules(ctx, create, group, named, all)
}

// HandBack lets workers decide a setting again that an operator has set.
func HandBack(ctx context.Context, c *client.Client, r protocol.HandBackRequest) error {
	return clienthook.Of(c).Call(ctx, protocol.OpHandBack, r.Validate(), &r, nil)
}

// KeepFilter makes the filter of a group on a topic the operator's.
func KeepFilter(ctx context.Context, c *client.Client, group, topic string) error {
	r := protocol.KeepFilterRequest{Group: group, Topic: topic}
	return clienthook.Of(c).Call(ctx, protocol.OpKeepFilter, r.Validate(), &r, nil)
}

// Sources says where each rule of a group comes from, by the rule's number. It lacks the rules that workers never change.
type Sources map[uint8]protocol.Source

// Text returns the source of a rule as a word, or an empty string if it has none.
func (s Sources) Text(x *protocol.Rule) string {
	if source, ok := s[x.Number]; ok {
		return source.String()
	}
	return ""
}

// ShowSources returns all that the broker says about the sources of a group's rules and filters.
func ShowSources(ctx context.Context, c *client.Client, group string) (a protocol.ShowSourcesAnswer, err error) {
	r := protocol.NameRequest{Name: group}
	err = clienthook.Of(c).Call(ctx, protocol.OpShowSources, protocol.CheckName("group", group), &r, &a)
	return a, err
}

// GroupSources returns the sources of a group's rules.
func GroupSources(ctx context.Context, c *client.Client, group string) (Sources, error) {
	rules, _, err := GroupAndFilterSources(ctx, c, group)
	return rules, err
}

// GroupAndFilterSources is like GroupSources, and also returns the topics on which an operator has set the group's filter.
// Workers may add tags to the other filters.
func GroupAndFilterSources(ctx context.Context, c *client.Client, group string) (rules Sources, isOperatorsFilter map[string]bool, err error) {
	a, err := ShowSources(ctx, c, group)
	if err != nil {
		return nil, nil, err
	}
	rules, isOperatorsFilter = Sources{}, map[string]bool{}
	for _, x := range a.Rules {
		rules[x.Number] = x.Source
	}
	for _, topic := range a.Topics {
		isOperatorsFilter[topic] = true
	}
	return rules, isOperatorsFilter, nil
}

// SourceOf returns the source of a unique rule or a schedule, which workers have declared or an operator has set.
func SourceOf(declared bool) string {
	if declared {
		return protocol.SourceWorkers.String()
	}
	return protocol.SourceOperator.String()
}
