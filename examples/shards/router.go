package main

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"math/rand/v2"
	"time"

	"github.com/leasemq/leasemq/client"
)

// sendTimeout keeps a shard that is down from occupying all goroutines that send.
const sendTimeout = time.Second

// shardOf returns the name for which the SHA-256 of NAME/KEY is highest. Every sender must use the same names.
func shardOf(names []string, key string) (shard string) {
	var highest [sha256.Size]byte
	for _, name := range names {
		if sum := sha256.Sum256([]byte(name + "/" + key)); bytes.Compare(sum[:], highest[:]) > 0 {
			shard, highest = name, sum
		}
	}
	return shard
}

// router sends each message to the shard of its key. It is safe for concurrent use.
type router struct {
	names     []string
	producers map[string]*client.Producer
}

func newRouter(shards map[string]*client.Client) *router {
	r := &router{producers: map[string]*client.Producer{}}
	for name, c := range shards {
		r.names, r.producers[name] = append(r.names, name), c.Producer(client.ProducerOptions{})
	}
	return r
}

// route returns the shard of a message. A message without any key may go to any shard.
func (r *router) route(m *client.Message) string {
	if key := cmp.Or(m.OrderKey, m.Key, m.UniqueKey); key != "" {
		return shardOf(r.names, key)
	}
	return r.names[rand.N(len(r.names))]
}

// send returns the shard together with the result, because an id means something only on its own shard.
//
// After an error, it tries no other shard, which could neither detect a duplicate nor keep the order. Give the message a
// UniqueKey, and send it again later.
func (r *router) send(ctx context.Context, m *client.Message) (shard string, sent client.SendResult, err error) {
	ctx, cancel := context.WithTimeout(ctx, sendTimeout)
	defer cancel()
	shard = r.route(m)
	sent, err = r.producers[shard].Send(ctx, m)
	return shard, sent, err
}
