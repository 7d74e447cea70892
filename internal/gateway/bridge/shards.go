package bridge

import (
	"context"
	"encoding/hex"
	"strings"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/clienthook"
)

// With Options.Shards, the client's router picks the shard of each message. Consumers still read the broker at
// Options.Addr. The id of a transaction or of a recall names the shard of its message, so that any gateway can find it.

// Sender is a *client.Producer or a *router.
type Sender interface {
	SendBatch(ctx context.Context, topic string, messages []*client.Message) ([]client.SendResult, error)
	SendAsync(ctx context.Context, m *client.Message, done func(client.SendResult, error)) error
}

// shardSeparator precedes the name of a shard, which is in hexadecimal because it can contain the other separators.
const shardSeparator = "_"

// Delayed names a delayed message, which may be that of an open transaction.
type Delayed struct {
	ID    client.DelayedID
	Shard string // empty for the broker at Options.Addr
}

// DelayedOf returns the name of a message that was just sent. Its ID.Handle is 0 if the message was not delayed.
func DelayedOf(r *client.SendResult) Delayed {
	id, _ := r.Delayed()
	return Delayed{id, r.Shard}
}

// ParseDelayed parses the result of Delayed.String.
func ParseDelayed(text string) (d Delayed, ok bool) {
	id, encoded, _ := strings.Cut(text, shardSeparator)
	shard, err := hex.DecodeString(encoded)
	d.Shard = string(shard)
	return d, err == nil && d.ID.UnmarshalText([]byte(id)) == nil
}

// String returns a text without '.' and '@'.
func (d Delayed) String() string {
	if d.Shard == "" {
		return d.ID.String()
	}
	return d.ID.String() + shardSeparator + hex.EncodeToString([]byte(d.Shard))
}

// CheckShards returns an error if a value of Options.Shards is malformed.
func CheckShards(list string) error { return clienthook.Of((*client.Client)(nil)).CheckShardList(list) }

// routeOver makes c send to a list of shards. It waits for none of them.
func (c *Connection) routeOver(ctx context.Context, list string, o client.Options, sending client.ProducerOptions) error {
	o.ConnectInBackground = true
	shards, err := client.DialShards(ctx, list, o)
	if err != nil {
		return err
	}
	c.Sender = newRouter(shards, sending)
	for _, name := range shards.Names() {
		shard := shards.Client(name)
		c.shards = append(c.shards, &Connection{Client: shard, producer: shard.Producer(sending), shard: name})
	}
	return nil
}

// stores returns the connections to the brokers on which c's messages can be. It omits the shards that are down, so that
// they do not delay the search of the others.
func (c *Connection) stores() (up []*Connection) {
	if c.shards == nil {
		return []*Connection{c}
	}
	for _, shard := range c.shards {
		if clienthook.Of(shard.Client).IsUp() {
			up = append(up, shard)
		}
	}
	return up
}

// ConnectTo is like Connect, but returns the connection to the broker that has a delayed message.
func (u *Upstream) ConnectTo(ctx context.Context, d Delayed) (*Connection, error) {
	c, err := u.Connect(ctx)
	if err != nil || d.Shard == "" {
		return c, err
	}
	for _, shard := range c.shards {
		if shard.shard == d.Shard {
			return shard, nil
		}
	}
	return nil, Refuse(Unavailable, "the message is on shard %.64q, which is not in this gateway's --shards", d.Shard)
}
