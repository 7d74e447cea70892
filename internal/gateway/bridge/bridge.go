// Package bridge holds what the gateway's protocols share: access keys, connections to the broker, the stored form of a
// message, tag filters, transactions and metrics. It knows neither protocol.
package bridge

import (
	"cmp"
	"context"
	"crypto/tls"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/loginlimit"
)

// CallTimeout limits how long a call waits for the broker, and how long a reply waits for a client to read it.
const CallTimeout = 30 * time.Second

// DefaultTransactionCheck is the default of Options.TransactionCheck.
const DefaultTransactionCheck = 10 * time.Second

// Options configure a gateway.
type Options struct {
	// Addr is the broker's address, as client.Dial takes it.
	Addr string
	// Shards, if set, is the list of shards to which messages are sent, as client.DialShards takes it. Addr is then the
	// shard that consumers read.
	Shards string
	// Client configures the connections to the broker. With Keys, each key's user replaces Client.Login.
	Client client.Options
	// Keys are the access keys that clients must sign with. If it is nil, every client is accepted.
	Keys *Keys
	// TLS serves the clients that begin with a TLS handshake. It is required.
	TLS *tls.Config
	// Plaintext also accepts clients without TLS, on the same port.
	Plaintext bool
	// Create creates topics and groups on first use, if the user may manage them.
	Create bool
	// TransactionCheck is the age at which the gateway first asks a producer about an open transaction.
	TransactionCheck time.Duration
	// Advertise is the HOST:PORT that classic clients are told to use. Default: where their connection has arrived.
	Advertise string
	// ClassicThreads is the number of jobs that a classic consumer runs at once, if it does not report that itself.
	ClassicThreads int
	// DelayLevels has the delays of the classic protocol's levels, beginning with level 1. Default: RocketMQ's.
	DelayLevels []time.Duration
	// TotalOrderTopics are treated like topics with one queue: their messages all get the same order key.
	TotalOrderTopics []string
	// WidenFilters adds a consumer's new tags to its group's filter.
	WidenFilters bool
	// Compression is CompressDefault or CompressNone. Bodies above 4 KiB are stored uncompressed in either case.
	Compression client.Compression
	// Logger defaults to slog.Default().
	Logger *slog.Logger
}

// Bridge is the state that the protocols of one gateway share. Its methods may be called concurrently.
type Bridge struct {
	Options Options
	Log     *slog.Logger
	Metrics *Metrics

	Serving    context.Context // ends when Shutdown begins
	Running    context.Context // ends when Shutdown has stopped waiting for clients
	Background sync.WaitGroup  // the goroutines that Shutdown waits for

	stopServing, stopRunning context.CancelFunc

	keys     atomic.Pointer[Keys]
	guesses  *loginlimit.Limit
	refusals refusalLog
	widening *semaphore.Weighted // held from reading a filter to replacing it
	commits  *semaphore.Weighted // the commits that are being retried

	mu        sync.Mutex
	upstreams map[string]*Upstream // by user
}

// New returns a bridge, which must be stopped with Shutdown. The broker need not be reachable yet.
func New(o Options) *Bridge {
	o.Logger = cmp.Or(o.Logger, slog.Default())
	o.Client.Logger = o.Logger
	o.TransactionCheck = cmp.Or(o.TransactionCheck, DefaultTransactionCheck)
	b := &Bridge{Options: o, Log: o.Logger, guesses: loginlimit.New(o.Logger), upstreams: map[string]*Upstream{}}
	b.widening = semaphore.NewWeighted(1)
	b.commits = semaphore.NewWeighted(maxRetriedCommits)
	b.keys.Store(o.Keys)
	b.Serving, b.stopServing = context.WithCancel(context.Background())
	b.Running, b.stopRunning = context.WithCancel(context.Background())
	b.Metrics = newMetrics(b)
	b.connectEarly()
	b.runRollbackRounds()
	return b
}

// Keys returns the current access keys, or nil if every client is accepted.
func (b *Bridge) Keys() *Keys { return b.keys.Load() }

// SetKeys replaces the access keys. Calls with a key that was removed are refused from now on. It must not be called
// during or after Shutdown.
func (b *Bridge) SetKeys(k *Keys) {
	b.keys.Store(k)
	b.mu.Lock()
	defer b.mu.Unlock()
	for user, u := range b.upstreams {
		if _, kept := k.passwords[user]; !kept {
			delete(b.upstreams, user)
			b.Background.Go(u.close)
		}
	}
}

// connectEarly reports a wrong address or password in the log before the first client needs the broker.
func (b *Bridge) connectEarly() {
	users := []string{""}
	if b.Options.Keys != nil {
		users = slices.Collect(maps.Keys(b.Options.Keys.passwords))
	}
	for _, user := range users {
		b.Background.Go(func() {
			ctx, cancel := context.WithTimeout(b.Serving, 3*time.Second)
			defer cancel()
			b.UpstreamOf(user).Connect(ctx)
		})
	}
}

// Every calls f at an interval until Shutdown begins.
func (b *Bridge) Every(interval time.Duration, f func()) {
	b.Background.Go(func() {
		ticker := time.NewTicker(interval)
		defer ticker.Stop()
		for {
			select {
			case <-ticker.C:
				f()
			case <-b.Serving.Done():
				return
			}
		}
	})
}

// Shutdown ends Serving, calls drain, waits for Background, and disconnects from the broker. Running ends with ctx.
func (b *Bridge) Shutdown(ctx context.Context, drain func()) {
	b.stopServing()
	defer context.AfterFunc(ctx, b.stopRunning)()
	drain()
	b.Background.Wait()
	b.stopRunning()
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, u := range b.upstreams {
		u.close()
	}
}
