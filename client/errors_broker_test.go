package client_test

import (
	"errors"
	"testing"

	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
)

func TestATakenNameMatchesErrExists(t *testing.T) {
	ctx, c := t.Context(), brokertest.Start(t)
	for name, create := range map[string]func() error{
		"topic":            func() error { return c.CreateTopicWith(ctx, "a", client.TopicOptions{Queues: 1}) },
		"topic with rules": func() error { return c.CreateTopicWith(ctx, "b", client.TopicOptions{Queues: 1, Priorities: true}) },
		"group":            func() error { return c.CreateGroupWith(ctx, "g", client.GroupOptions{}) },
	} {
		if first, second := create(), create(); first != nil || !errors.Is(second, client.ErrExists) {
			t.Errorf("%s: got %v and %v, want nil and ErrExists", name, first, second)
		}
	}
	if err := admin.DeleteTopic(ctx, c, "missing"); errors.Is(err, client.ErrExists) {
		t.Errorf("%v matches ErrExists", err)
	}
	user := &client.StatusError{Status: client.StatusUserExists}
	if !errors.Is(user, client.ErrExists) || !errors.Is(user, client.ErrUserExists) {
		t.Error("USER_EXISTS must match both ErrExists and ErrUserExists")
	}
}
