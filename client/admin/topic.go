package admin

import (
	"context"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/protocol"
)

// PurgeTopic deletes all current messages of a topic and ends their leases. Running handlers are cancelled with
// ErrCancelled. The offsets of the queues continue from where they were.
func PurgeTopic(ctx context.Context, c *client.Client, name string) error {
	return call(ctx, c, protocol.OpPurgeTopic, protocol.CheckExistingName("topic", name), &protocol.NameRequest{Name: name}, nil)
}

// DeleteTopic deletes a topic and its messages.
func DeleteTopic(ctx context.Context, c *client.Client, name string) error {
	return call(ctx, c, protocol.OpDeleteTopic, protocol.CheckExistingName("topic", name), &protocol.NameRequest{Name: name}, nil)
}
