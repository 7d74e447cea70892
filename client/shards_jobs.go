package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"
)

// Wait calls Client.Wait on the job's shard; see JobRef.Shard.
func (p *ShardedProducer) Wait(ctx context.Context, job JobRef) (JobEnd, error) {
	return onShardOf(ctx, p.shards, job, lookToWaitFor, func(c *Client, job JobRef) (JobEnd, error) {
		return c.Wait(ctx, job)
	})
}

// Follow calls Client.Follow on the job's shard; see JobRef.Shard.
func (p *ShardedProducer) Follow(ctx context.Context, job JobRef, onChunk func(Chunk) error) (JobEnd, error) {
	return onShardOf(ctx, p.shards, job, lookToWaitFor, func(c *Client, job JobRef) (JobEnd, error) {
		return c.Follow(ctx, job, onChunk)
	})
}

// InspectJob calls Client.InspectJob on the job's shard; see JobRef.Shard.
func (p *ShardedProducer) InspectJob(ctx context.Context, job JobRef) (JobView, error) {
	return onShardOf(ctx, p.shards, job, 0, func(c *Client, job JobRef) (JobView, error) {
		return c.InspectJob(ctx, job)
	})
}

// CancelJob calls Client.CancelJob on the job's shard; see JobRef.Shard.
func (p *ShardedProducer) CancelJob(ctx context.Context, job JobRef) ([]CancelledJob, error) {
	return onShardOf(ctx, p.shards, job, lookToChangeFor, func(c *Client, job JobRef) ([]CancelledJob, error) {
		return c.CancelJob(ctx, job)
	})
}

// Signal calls Client.Signal on the job's shard; see JobRef.Shard.
func (p *ShardedProducer) Signal(ctx context.Context, job JobRef, name string, value []byte) (duplicate bool, err error) {
	return p.SignalWithKey(ctx, job, name, "", value)
}

// SignalWithKey calls Client.SignalWithKey on the job's shard; see JobRef.Shard.
func (p *ShardedProducer) SignalWithKey(ctx context.Context, job JobRef, name, key string, value []byte) (duplicate bool, err error) {
	return onShardOf(ctx, p.shards, job, lookToChangeFor, func(c *Client, job JobRef) (bool, error) {
		return c.SignalWithKey(ctx, job, name, key, value)
	})
}

// StepsOfJob calls Client.ListSteps on the job's shard; see JobRef.Shard.
func (p *ShardedProducer) StepsOfJob(ctx context.Context, job JobRef) (JobSteps, error) {
	return onShardOf(ctx, p.shards, job, 0, func(c *Client, job JobRef) (JobSteps, error) {
		return c.ListSteps(ctx, StepsOptions{Job: job})
	})
}

// notOnShard holds the errors of a shard that may lack a job, the most telling one first. A missing group can hide the
// job.
var notOnShard = []error{ErrGroupNotFound, ErrMessageNotFound, ErrTopicNotFound}

// onShardOf makes a call on the shard of a job. It looks for a job that may be in an outbox for the time lookFor.
func onShardOf[T any](ctx context.Context, s *Shards, job JobRef, lookFor time.Duration, call func(*Client, JobRef) (T, error)) (T, error) {
	switch {
	case job.Shard != "":
		if c := s.Client(job.Shard); c != nil {
			return call(c, job)
		}
		var none T
		return none, fmt.Errorf("%w: there is no shard %q", ErrInvalid, job.Shard)
	case job.OutboxKey != "":
		likely := s.clients[s.indexOfKey(cmp.Or(job.UniqueKey, job.OutboxKey))]
		return byOutboxKey(ctx, likely, job, lookFor, func(job JobRef) (T, error) { return searchShards(s, job, call) })
	}
	return searchShards(s, job, call)
}

// searchShards makes a call on one shard after the other, until one has the job. The call itself is the search, so it
// needs no further right. The call waits at a shard that is down, because the job may be on it.
func searchShards[T any](s *Shards, job JobRef, call func(*Client, JobRef) (T, error)) (none T, missing error) {
	rank := len(notOnShard)
	for _, i := range s.searchOrder(job.UniqueKey) {
		value, err := call(s.clients[i], job)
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
	return none, missing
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
