package bench

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/bench/rig"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/protocol"
)

// cleanUpTimeout bounds the clean-up after a run, because the broker may be gone.
const cleanUpTimeout = 5 * time.Second

// topicMaxAge limits the topics that a run creates in a broker of the user, because nobody will run their jobs afterwards.
const topicMaxAge = 24 * time.Hour

// needTopic creates a topic unless it exists. It never limits a topic that it has not created.
func (run *Run) needTopic(ctx context.Context, c *client.Client, topic string, queues int) error {
	if run.Embedded {
		return rig.NeedTopic(ctx, c, topic, queues)
	}
	err := c.CreateTopicWith(ctx, topic, client.TopicOptions{Queues: queues, MaxAge: topicMaxAge})
	if refusal, ok := errors.AsType[*client.StatusError](err); ok && refusal.Status == client.StatusTopicExists {
		return nil
	}
	if err != nil {
		return fmt.Errorf("bench: topic %s: %w", topic, err)
	}
	// This lets --retention-size delete what no group reads. A size limit would also delete the backlog that a run
	// measures. A broker that refuses the note still has the age limit.
	_ = clienthook.Of(c).Call(ctx, protocol.OpNoteBroadcast, nil, &protocol.NameRequest{Name: topic}, nil)
	return nil
}

// cleanUpGroup closes the sessions and deletes the group. It ignores errors, and does nothing if the broker is gone.
func cleanUpGroup(ctx context.Context, c *client.Client, group string, sessions []*client.Session) {
	cleanUp(ctx, func(ctx context.Context) {
		for _, s := range sessions {
			s.Close(ctx)
		}
		admin.DeleteGroup(ctx, c, group)
	})
}

// cleanUp calls remove with a time limit, even if ctx has ended, unless the broker is gone.
func cleanUp(ctx context.Context, remove func(context.Context)) {
	if _, gone := errors.AsType[*brokerGone](context.Cause(ctx)); gone {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanUpTimeout)
	defer cancel()
	remove(ctx)
}

// removeTemporary deletes the groups and topics whose names have a prefix. A workload cannot always do that itself,
// because the broker refuses to delete a group with live sessions.
func (run *Run) removeTemporary(ctx context.Context, prefix string) {
	clients, err := run.dialAll(ctx, "leasemq bench, cleaning up", 1)
	if err != nil {
		return
	}
	defer rig.CloseAll(clients)
	c := clients[0]
	groups, _ := admin.ListGroups(ctx, c) // a user without the rights keeps the groups and topics
	for _, g := range groups {
		if !strings.HasPrefix(g.Name, prefix) {
			continue
		}
		if err := errors.Join(run.endSessions(ctx, c, g.Name), admin.DeleteGroup(ctx, c, g.Name)); err != nil {
			run.Note("the group %s may remain in the broker: %v", g.Name, err)
		}
	}
	topics, _ := c.ListTopics(ctx)
	for _, t := range topics {
		if !strings.HasPrefix(t.Name, prefix) {
			continue
		}
		if err := admin.DeleteTopic(ctx, c, t.Name); err != nil {
			run.Note("the topic %s may remain in the broker: %v", t.Name, err)
		}
	}
}

// endSessions unregisters the sessions of a group. Fencing them would flood the broker's action log.
func (run *Run) endSessions(ctx context.Context, c *client.Client, group string) error {
	var requests []protocol.UnregisterRequest
	for s, err := range c.Sessions(ctx, group) {
		if err != nil {
			return err
		}
		requests = append(requests, protocol.UnregisterRequest{Session: s.ID})
	}
	conn, err := run.Target.DialFrameConn(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()
	conn.refused = new(atomic.Uint64) // sessions may time out meanwhile
	for batch := range slices.Chunk(requests, rawShare) {
		err := conn.askAll(protocol.OpUnregister, len(batch), func(i int, dst []byte) []byte { return batch[i].Append(dst) }, nil)
		if err != nil {
			return err
		}
	}
	return nil
}
