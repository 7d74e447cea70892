// Package outboxrelay sends the rows of the table leasemq_outbox to a broker, and deletes them.
//
// A row is deleted only after the broker has confirmed it, and every send of a row has the same unique key. A crash at
// any point therefore loses no job, and repeats none while the topic remembers the key. One relay at a time holds a
// claim in the table leasemq_outbox_relay. The claim only saves work: if two relays overlap, the broker drops the
// duplicates, and each order key keeps its order.
package outboxrelay

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"log/slog"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/client"
)

const (
	// DefaultTakeover is the default of Options.Takeover.
	DefaultTakeover = 15 * time.Second

	maxConcurrentBatches = 8
	pollInterval         = 100 * time.Millisecond
	retryInterval        = time.Second // after the database has failed
	repeatLogInterval    = time.Minute // of a failure that continues
)

// Options configure a Relay.
type Options struct {
	Takeover time.Duration // how long the claim of a relay that has died or frozen lasts
	Logger   *slog.Logger
	// EndsWhenRefused makes Run return once the database has refused the login for twice the time Takeover. It is for a
	// supervisor that passes a new password only at a start.
	EndsWhenRefused bool
	Compression     client.Compression

	// Tests shorten these times.
	batchTimeout time.Duration // from the read of a batch until its sends are abandoned
	topicPause   time.Duration // after a failed batch
}

// Relay moves the rows of one table to one broker, or to shards.
type Relay struct {
	table   *Table
	options Options
	log     *slog.Logger
	owner   string
	metrics *metrics
	health  health
	targets []target
	shards  []string // the names of the targets; nil for a single broker

	claimedUntil atomic.Pointer[time.Time] // by this process's clock; nil without a claim
	unanswered   atomic.Bool               // the broker has not answered a batch
	turns        chan struct{}             // has an element for each running batch; topics wait for it in order
	served       sync.Map                  // the topics that have a goroutine
	sentTo       sync.Map                  // the topics that have got a row, each with whether its rules were checked
}

// New returns a relay for a table. The caller closes the table after Run has returned.
func New(table *Table, o Options) *Relay {
	o.Takeover = cmp.Or(o.Takeover, DefaultTakeover)
	o.batchTimeout, o.topicPause = cmp.Or(o.batchTimeout, 10*time.Second), cmp.Or(o.topicPause, 5*time.Second)
	host, _ := os.Hostname()
	r := &Relay{
		table: table, options: o, log: o.Logger, owner: fmt.Sprintf("%.200s/%d/%.8s", host, os.Getpid(), rand.Text()),
		turns: make(chan struct{}, maxConcurrentBatches), health: health{failing: map[string]bool{}},
	}
	r.metrics = newMetrics(func() bool { return r.isActive() && r.health.canWork() })
	return r
}

// Run relays rows until ctx ends. It then finishes the running batches, releases its claim and returns nil. It waits
// through outages of the database and of the broker. It returns an error only at its start: that of dial, or of a
// database that refuses the login, or lacks a table or a privilege. Options.EndsWhenRefused is the exception.
func (r *Relay) Run(ctx context.Context, dial func(context.Context) (*client.Client, error)) error {
	return r.run(ctx, func(ctx context.Context) (io.Closer, error) {
		c, err := dial(ctx)
		if err == nil {
			r.addTarget(c)
		}
		return c, err
	})
}

// RunSharded is like Run, but sends each row to the shard of its key.
func (r *Relay) RunSharded(ctx context.Context, dial func(context.Context) (*client.Shards, error)) error {
	return r.run(ctx, func(ctx context.Context) (io.Closer, error) {
		shards, err := dial(ctx)
		if err == nil {
			r.shards = shards.Names()
			for _, name := range r.shards {
				r.addTarget(shards.Client(name))
			}
		}
		return shards, err
	})
}

func (r *Relay) addTarget(c *client.Client) {
	o := client.ProducerOptions{Create: true, RetryFor: r.options.batchTimeout, Compression: r.options.Compression}
	r.targets = append(r.targets, target{c, c.Producer(o)})
}

func (r *Relay) run(ctx context.Context, dial func(context.Context) (io.Closer, error)) (err error) {
	if err := r.awaitDatabase(ctx); err != nil || ctx.Err() != nil {
		return err
	}
	var background sync.WaitGroup
	var refused error
	defer func() {
		background.Wait()
		err = cmp.Or(err, refused)
	}()
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	background.Go(func() {
		refused = r.measure(ctx)
		stop()
	})

	c, err := dial(ctx)
	if err != nil {
		if ctx.Err() != nil {
			return nil
		}
		return err
	}
	defer c.Close()
	background.Go(func() { r.watchTopicRules(ctx, r.targets[0].client) }) // all shards have the same rules

	claiming, release := context.WithCancel(context.WithoutCancel(ctx))
	defer release()
	background.Go(func() { r.keepClaim(claiming) })
	r.poll(ctx)
	return nil
}

func (r *Relay) awaitDatabase(ctx context.Context) error {
	failures := failureLog{log: r.log, message: "waiting for the database"}
	for {
		err := r.table.check(ctx)
		if err == nil || ctx.Err() != nil {
			return nil
		}
		if failureOf(err) != temporary {
			return fmt.Errorf("cannot use the database: %w", err)
		}
		failures.note(err)
		sleep(ctx, retryInterval)
	}
}

// poll starts a goroutine for each topic that has rows, until ctx ends. It returns when those goroutines have ended.
func (r *Relay) poll(ctx context.Context) {
	var topics sync.WaitGroup
	defer topics.Wait()
	failures := failureLog{log: r.log, message: "cannot read the outbox"}
	for sleep(ctx, pollInterval) {
		if !r.isActive() {
			continue
		}
		ages, err := r.table.topics(ctx)
		r.health.notePoll(ages, err)
		if ctx.Err() == nil && failures.note(err) {
			sleep(ctx, retryInterval)
		}
		for topic := range ages {
			if _, running := r.served.LoadOrStore(topic, nil); !running {
				topics.Go(func() {
					defer r.served.Delete(topic)
					r.serve(ctx, topic)
				})
			}
		}
	}
}

func (r *Relay) isActive() bool {
	until := r.claimedUntil.Load()
	return until != nil && time.Now().Before(*until)
}

// keepClaim takes and renews the claim until ctx ends, and then releases it.
func (r *Relay) keepClaim(ctx context.Context) {
	failures := failureLog{log: r.log, message: "cannot renew the claim on the outbox"}
	standbyInterval := min(time.Second, r.options.Takeover/3)
	state := ""
	var offeredAt time.Time
	for pause := time.Duration(0); sleep(ctx, pause); {
		if r.unanswered.Swap(false) && r.isActive() {
			state = "releasing the claim, in case another relay can reach the broker"
			r.log.Info(state, "relay", r.owner)
			r.releaseClaim(ctx)
			pause = 3 * standbyInterval
			continue
		}
		if r.isActive() && !r.health.canWork() && time.Since(offeredAt) > 2*r.options.Takeover {
			offeredAt = time.Now()
			r.releaseClaim(ctx) // a standby may have the rights that this relay lacks
			pause = 2 * standbyInterval
			continue
		}
		until := time.Now().Add(r.options.Takeover)
		claimed, err := r.table.claim(ctx, r.owner, r.options.Takeover)
		pause = standbyInterval
		if ctx.Err() != nil || failures.note(err) {
			continue
		}
		now := "standing by, because another relay is active"
		if claimed {
			now, pause = "this relay is active", r.options.Takeover/3
			r.claimedUntil.Store(&until)
		} else {
			r.claimedUntil.Store(nil)
		}
		if now != state {
			state = now
			r.log.Info(state, "relay", r.owner)
		}
	}
	r.releaseClaim(context.WithoutCancel(ctx))
}

func (r *Relay) releaseClaim(ctx context.Context) {
	r.claimedUntil.Store(nil)
	if err := r.table.release(ctx, r.owner); err != nil {
		r.log.Warn("cannot release the claim on the outbox; it will expire", "error", err)
	}
}

// sleep waits for d, and reports whether ctx is still running.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

// failureLog logs the failures of a repeated operation at a limited rate, and their end.
type failureLog struct {
	log      *slog.Logger
	message  string
	loggedAt time.Time // zero while the operation succeeds
}

// note takes the result of one attempt, and reports whether it is a failure.
func (f *failureLog) note(err error) bool {
	switch {
	case err != nil && time.Since(f.loggedAt) > repeatLogInterval:
		f.loggedAt = time.Now()
		f.log.Warn(f.message, "error", err)
	case err == nil && !f.loggedAt.IsZero():
		f.loggedAt = time.Time{}
		f.log.Info("recovered", "from", f.message)
	}
	return err != nil
}
