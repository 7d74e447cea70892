// Package plumbing has the calls of a client that only this module's programs make, such as the commands, the console and
// the gateway. They are not part of the client's API. A new request that no application needs belongs here.
package plumbing

import (
	"context"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/protocol"
)

// CreateGroup creates a group. Zero fields of rules get their defaults. Client.CreateGroupWith does the same with durations
// instead of milliseconds.
func CreateGroup(ctx context.Context, c *client.Client, name string, rules protocol.GroupRules) error {
	return PutRules(ctx, c, true, name, rules, rules)
}

// UpdateGroup changes the rules of a group. Zero fields of rules are left unchanged. Client.UpdateGroupWith does the same with
// durations instead of milliseconds.
func UpdateGroup(ctx context.Context, c *client.Client, name string, rules protocol.GroupRules) error {
	return PutRules(ctx, c, false, name, rules, rules)
}

// ShowGroup is like Client.ShowGroup, for programs that treat all rules alike by the table protocol.Rules.
func ShowGroup(ctx context.Context, c *client.Client, name string) (*protocol.ShowGroupAnswer, error) {
	answer := new(protocol.ShowGroupAnswer)
	err := clienthook.Of(c).Call(ctx, protocol.OpShowGroup, protocol.CheckName("group", name), &protocol.NameRequest{Name: name}, answer)
	if err != nil {
		return nil, err
	}
	return answer, nil
}

// GroupDemand returns how many handlers a group could keep busy now, like the metric leasemq_group_demand.
//
// Errors: client.ErrGroupNotFound.
func GroupDemand(ctx context.Context, c *client.Client, group string) (handlers uint64, err error) {
	var a protocol.ShowDemandAnswer
	err = clienthook.Of(c).Call(ctx, protocol.OpShowDemand, protocol.CheckName("group", group), &protocol.NameRequest{Name: group}, &a)
	return a.Handlers, err
}

// StalledConsumers returns the number of stalled consumers by group name, omitting groups that have none. A consumer is
// stalled if it, or one of its handlers, has neither finished a message nor reported progress for GroupOptions.Stalled.
// Client.Sessions identifies them.
func StalledConsumers(ctx context.Context, c *client.Client) (map[string]int, error) {
	var a protocol.ListStalledAnswer
	if err := clienthook.Of(c).Call(ctx, protocol.OpListStalled, nil, nil, &a); err != nil {
		return nil, err
	}
	stalled := make(map[string]int, len(a.Groups))
	for _, g := range a.Groups {
		stalled[g.Name] = int(g.Sessions)
	}
	return stalled, nil
}

// CountLeases returns the number of a group's leases in one topic, or in all topics if topic is empty.
func CountLeases(ctx context.Context, c *client.Client, group, topic string) (uint64, error) {
	request := protocol.ListLeasesRequest{Group: group, Topic: topic, Max: 1, Brief: true}
	var answer protocol.ListLeasesAnswer
	err := clienthook.Of(c).Call(ctx, protocol.OpListLeases, request.Validate(), &request, &answer)
	return answer.Leases, err
}
