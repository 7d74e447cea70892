package client

import (
	"context"
	"errors"
	"fmt"
	"slices"
)

// Wait calls Client.Wait on the job's shard; see JobRef.Shard.
func (p *ShardedProducer) Wait(ctx context.Context, job JobRef) (JobEnd, error) {
	return onShardOf(p.shards, job, func(c *Client, job JobRef) (JobEnd, error) { return c.Wait(ctx, job) })
}

// Follow calls Client.Follow on the job's shard; see JobRef.Shard.
func (p *ShardedProducer) Follow(ctx context.Context, job JobRef, onChunk func(Chunk) error) (JobEnd, error) {
	return onShardOf(p.shards, job, func(c *Client, job JobRef) (JobEnd, error) { return c.Follow(ctx, job, onChunk) })
}

// InspectJob calls Client.InspectJob on the job's shard; see JobRef.Shard.
func (p *ShardedProducer) InspectJob(ctx context.Context, job JobRef) (JobView, error) {
	return onShardOf(p.shards, job, func(c *Client, job JobRef) (JobView, error) { return c.InspectJob(ctx, job) })
}

// CancelJob calls Client.CancelJob on the job's shard; see JobRef.Shard.
func (p *ShardedProducer) CancelJob(ctx context.Context, job JobRef) ([]CancelledJob, error) {
	return onShardOf(p.shards, job, func(c *Client, job JobRef) ([]CancelledJob, error) { return c.CancelJob(ctx, job) })
}

// Signal calls Client.Signal on the job's shard; see JobRef.Shard.
func (p *ShardedProducer) Signal(ctx context.Context, job JobRef, name string, value []byte) (duplicate bool, err error) {
	return p.SignalWithKey(ctx, job, name, "", value)
}

// SignalWithKey calls Client.SignalWithKey on the job's shard; see JobRef.Shard.
func (p *ShardedProducer) SignalWithKey(ctx context.Context, job JobRef, name, key string, value []byte) (duplicate bool, err error) {
	return onShardOf(p.shards, job, func(c *Client, job JobRef) (bool, error) { return c.SignalWithKey(ctx, job, name, key, value) })
}

// StepsOfJob calls Client.StepsOfJob on the job's shard; see JobRef.Shard.
func (p *ShardedProducer) StepsOfJob(ctx context.Context, job JobRef) (JobSteps, error) {
	return onShardOf(p.shards, job, func(c *Client, job JobRef) (JobSteps, error) { return c.StepsOfJob(ctx, job) })
}

// notOnShard holds the errors of a shard that may lack a job, the most telling one first. A missing group can hide the
// job.
var notOnShard = []error{ErrGroupNotFound, ErrMessageNotFound, ErrTopicNotFound}

// onShardOf makes a call on one shard after the other, until one has the job. The call itself is the search, so it
// needs no further right. The call waits at a shard that is down, because the job may be on it.
func onShardOf[T any](s *Shards, job JobRef, call func(*Client, JobRef) (T, error)) (T, error) {
	var none T
	if job.Shard != "" {
		if c := s.Client(job.Shard); c != nil {
			return call(c, job)
		}
		return none, fmt.Errorf("%w: there is no shard %q", ErrInvalid, job.Shard)
	}
	var missing error
	rank := len(notOnShard)
	for _, ref := range withoutOutbox(job) {
		for _, i := range s.searchOrder(ref.UniqueKey) {
			value, err := call(s.clients[i], ref)
			n := slices.IndexFunc(notOnShard, func(target error) bool { return errors.Is(err, target) })
			switch {
			case err == nil:
				return value, nil
			case n < 0:
				return value, fmt.Errorf("shard %s: %w", s.names[i], err)
			case n < rank:
				missing, rank = err, n
			}
		}
	}
	return none, missing
}

// withoutOutbox returns the names that a job may have, in a form for which no shard waits for an outbox.
func withoutOutbox(job JobRef) []JobRef {
	outboxKey := job.OutboxKey
	job.OutboxKey, job.OutboxOptional = "", false
	if outboxKey == "" || outboxKey == job.UniqueKey {
		return []JobRef{job}
	}
	fromOutbox := job
	fromOutbox.UniqueKey = outboxKey
	if job.UniqueKey == "" {
		return []JobRef{fromOutbox}
	}
	return []JobRef{job, fromOutbox}
}

// searchOrder returns the shards that are up before the others. The shard of a unique key comes first even if it is
// down, because another shard can have another job with that key.
func (s *Shards) searchOrder(uniqueKey string) []int {
	var up, down []int
	first := s.indexOfKey(uniqueKey)
	for n := range s.clients {
		if i := (first + n) % len(s.clients); s.clients[i].isUp() || i == first && uniqueKey != "" {
			up = append(up, i)
		} else {
			down = append(down, i)
		}
	}
	return append(up, down...)
}
