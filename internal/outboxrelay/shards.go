package outboxrelay

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/protocol"
)

// target is a shard, or the only broker.
type target struct {
	client   *client.Client
	producer *client.Producer
}

// answers reports whether a shard answers at once. A frozen one still looks connected, and would hold up a whole batch.
func (to target) answers(ctx context.Context) bool {
	const within = time.Second
	ctx, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	return to.client.Ping(ctx) == nil
}

// targetOf returns the index of the target that gets m. Every message of the relay has a key.
func (r *Relay) targetOf(m *client.Message) int {
	if len(r.targets) == 1 {
		return 0
	}
	return protocol.ShardOfKey(r.shards, protocol.RoutingKey(m.OrderKey, m.Key, m.UniqueKey))
}

// bypass is how a topic's rows flow while some shards cannot take theirs. Those rows stay at the front of the table, so the
// relay reads past them, in bypass scans from the first row to the last. A shard gets no row from its failure until the
// next scan, which keeps the order of its keys.
//
// A scan ends at the highest id that existed when it began. A newer row could follow one of its key that has committed
// behind the scan's position.
type bypass struct {
	failures []shardFailure // by target; nil if no shard is bypassed

	began        time.Time     // of the scan; zero between two scans
	after, until int64         // the ids of the rows that the scan has yet to read
	skipped      bool          // the scan has left rows in the table
	took         time.Duration // of the last scan
}

type shardFailure struct {
	err     error // nil if the shard gets its rows
	retryAt time.Time
}

// failure returns why rows are waiting, or nil.
func (p *bypass) failure() (err error) {
	for _, f := range p.failures {
		err = errors.Join(err, f.err)
	}
	return err
}

func (p *bypass) skips(target int) bool { return p.failures != nil && p.failures[target].err != nil }

// unread returns the range of ids that the next batch may have: above after, and up to until.
func (p *bypass) unread() (after, until int64) {
	if p.began.IsZero() {
		return fromStart, math.MaxInt64
	}
	return p.after, p.until
}

// advance moves the scan past the row lastID, and ends it unless there are more rows.
func (p *bypass) advance(lastID int64, more bool) {
	switch {
	case more:
		p.after = lastID
	case p.skipped:
		p.took, p.began = time.Since(p.began), time.Time{}
	default: // another relay has sent the rows
		*p = bypass{}
	}
}

// beginScan tries the shards again that may have recovered, and begins a scan if any is left.
func (r *Relay) beginScan(ctx context.Context, p *bypass) (err error) {
	for i, f := range p.failures {
		switch to := r.targets[i]; {
		case f.err == nil || time.Now().Before(f.retryAt) || !clienthook.Of(to.client).IsUp():
		case to.answers(ctx):
			p.failures[i].err = nil
		default:
			p.failures[i].retryAt = time.Now().Add(r.options.topicPause)
		}
	}
	if p.failure() == nil {
		*p = bypass{}
	} else if p.until, err = r.table.highestID(ctx); err == nil {
		p.began, p.after, p.skipped = time.Now(), fromStart, false
	}
	return err
}

// noteFailure bypasses a target that could not take its rows. It returns an error if no target is left.
func (r *Relay) noteFailure(p *bypass, target int, err error) error {
	if r.shards != nil {
		err = fmt.Errorf("shard %s: %w", r.shards[target], err)
	}
	if p.failures == nil {
		p.failures = make([]shardFailure, len(r.targets))
	}
	p.failures[target], p.skipped = shardFailure{err, time.Now().Add(r.options.topicPause)}, true
	if slices.ContainsFunc(p.failures, func(f shardFailure) bool { return f.err == nil }) {
		return nil
	}
	err = p.failure()
	*p = bypass{}
	if _, refused := errors.AsType[*client.StatusError](err); !refused || errors.Is(err, client.ErrNotConnected) {
		r.unanswered.Store(true)
	}
	return err
}
