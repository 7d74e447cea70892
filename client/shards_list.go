package client

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// askForListEvery is how often a sender asks a new shard whether it has got its list.
const askForListEvery = time.Second

// shardList compares the sender's list of shards with the one that a shard has stored. A shard that returns empty, or from
// an old backup, has broken its connections, so the sender asks on every new connection.
type shardList struct {
	names    []string // the sender's
	stored   atomic.Pointer[protocol.ShowShardsAnswer]
	isAsking atomic.Bool
}

// read asks for the list on a connection that carries no calls yet. After an error the connection is closed.
func (s *shardList) read(ctx context.Context, c *conn, timeout time.Duration, log *slog.Logger) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	release := context.AfterFunc(ctx, func() { c.net.SetDeadline(time.Unix(1, 0)) })
	answer := new(protocol.ShowShardsAnswer)
	body, err := c.roundTrip(protocol.OpShowShards, nil)
	if refusal, ok := errors.AsType[*StatusError](err); ok && protocol.Opcode(refusal.Op) == protocol.OpShowShards {
		err = nil // for example, the user is throttled; the sends get their own answers
	} else if err == nil {
		err = protocol.DecodeAnswer(answer, body)
	}
	if !release() {
		err = ctx.Err()
	}
	if err != nil {
		c.net.Close()
		return fmt.Errorf("leasemq: broker at %s: %w", c.endpoint, err)
	}
	s.note(log, answer)
	return nil
}

func (s *shardList) note(log *slog.Logger, answer *protocol.ShowShardsAnswer) {
	s.stored.Store(answer)
	if difference := s.difference(); difference != "" {
		log.Warn("a shard has another list of shards than this sender", "difference", difference,
			"hint", "run leasemq shard check")
	}
}

// difference describes how the shard's list differs from the sender's. It is empty if no difference is known.
func (s *shardList) difference() string {
	switch stored := s.stored.Load(); {
	case stored == nil, stored.Name == "", slices.Equal(stored.Names, s.names):
		return ""
	case len(stored.Names) == 0:
		return fmt.Sprintf("shard %s has no list", stored.Name)
	default:
		return fmt.Sprintf("shard %s has the list %s instead of %s",
			stored.Name, strings.Join(stored.Names, ","), strings.Join(s.names, ","))
	}
}

// awaitsList reports whether the client's shard is known to store no messages yet. If so, it asks the shard again in
// the background.
func (c *Client) awaitsList() bool {
	l, list := c.link, c.link.opts.shardList
	stored := list.stored.Load()
	if stored == nil || !stored.AwaitsList {
		return false
	}
	if list.isAsking.CompareAndSwap(false, true) {
		go func() {
			defer list.isAsking.Store(false)
			answer := new(protocol.ShowShardsAnswer)
			if c.admin(l.ctx, protocol.OpShowShards, nil, nil, answer) == nil && !answer.AwaitsList {
				list.note(l.log, answer)
			}
			pause(l.ctx, askForListEvery)
		}()
	}
	return true
}
