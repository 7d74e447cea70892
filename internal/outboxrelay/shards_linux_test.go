package outboxrelay

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/internal/testing/testwait"
	"github.com/leasemq/leasemq/protocol"
)

var shardNames = []string{"a", "b"}

// shardedShop has the broker of a shop as the shard a, and a second one as b.
type shardedShop struct {
	*shop
	b       *shop
	isBDown atomic.Bool
}

func shardShop(t *testing.T, a *shop) *shardedShop {
	s := &shardedShop{shop: a, b: (&shop{t: t}).embedBroker()}
	for i, c := range []*client.Client{a.client, s.b.client} {
		must(t, plumbing.SetShards(t.Context(), c, &protocol.SetShardsRequest{Name: shardNames[i], Names: shardNames}))
	}
	return s
}

func keyOfShard(name string) string {
	for n := 0; ; n++ {
		if key := strconv.Itoa(n); shardNames[protocol.ShardOfKey(shardNames, key)] == name {
			return key
		}
	}
}

func (s *shardedShop) startShardedRelay() *runningRelay {
	servers := map[string]*brokertest.Server{"a": s.network, "b": s.b.network}
	dial := func(ctx context.Context, addr string) (net.Conn, error) {
		if addr == "b" && s.isBDown.Load() {
			return nil, &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}
		}
		return servers[addr].Dial(ctx, addr)
	}
	return s.runRelay(Options{}, func(ctx context.Context, r *Relay) error {
		return r.RunSharded(ctx, func(ctx context.Context) (*client.Shards, error) {
			return client.DialShards(ctx, "a=a,b=b", client.Options{Dialer: dial, Logger: slog.New(slog.DiscardHandler)})
		})
	})
}

// insertNumbered inserts a row with an order key for each number from first up to end, and returns their bodies.
func (s *shardedShop) insertNumbered(key string, first, end int) (bodies []string) {
	var values []string
	for n := first; n < end; n++ {
		bodies = append(bodies, strconv.Itoa(n))
		values = append(values, fmt.Sprintf(`('t', '{"order_key": "%s", "body": "%d"}')`, key, n))
	}
	s.exec("INSERT INTO leasemq_outbox (topic, message) VALUES " + strings.Join(values, ","))
	return bodies
}

func (s *shardedShop) awaitRows(condition string, want int) {
	s.t.Helper()
	testwait.Until(s.t, fmt.Sprint(want, " rows with ", condition), func() bool {
		return s.column("SELECT count(*) FROM leasemq_outbox WHERE " + condition)[0] == strconv.Itoa(want)
	})
}

func shardThatIsDown(t *testing.T, a *shop) {
	s := shardShop(t, a)
	s.isBDown.Store(true)
	const waiting = 2*maxBatchRows + 1
	late := s.begin()
	s.add(late, "t", keyOfShard("a"), "late")
	onB := s.insertNumbered(keyOfShard("b"), 0, waiting)
	onA := s.insertNumbered(keyOfShard("a"), 0, 3)
	r := s.startShardedRelay()
	s.awaitRows("error = ''", waiting)
	must(t, late.Commit())
	onA = slices.Concat(onA, []string{"late"}, s.insertNumbered(keyOfShard("a"), 3, 6))
	s.awaitRows("error = ''", waiting)
	s.expectBodies("t", onA...)
	r.awaitLog("shard b: ")

	s.isBDown.Store(false)
	onB = append(onB, s.insertNumbered(keyOfShard("b"), waiting, waiting+3)...)
	s.awaitWaiting()
	s.b.expectBodies("t", onB...)
	if strings.Contains(r.logs.String(), "releasing the claim") {
		t.Error("the relay has paused for one shard")
	}
}

func relayWithoutShards(t *testing.T, a *shop) {
	s := shardShop(t, a)
	const keyless = 40
	onB := s.insertNumbered(keyOfShard("b"), 0, 3)
	for range keyless {
		s.add(s.db, "keyless", "", "")
	}
	r := s.startRelay(quick, s.dial)
	r.awaitLog("the key belongs to shard b")
	s.awaitRows("error = ''", len(onB))
	if got := len(s.stored("keyless")); got != keyless {
		t.Errorf("the shard has %d of %d rows without a key", got, keyless)
	}
	r.stop()

	onB = append(onB, s.insertNumbered(keyOfShard("b"), 3, 5)...)
	s.startShardedRelay()
	s.awaitRows("1 = 1", 0)
	s.b.expectBodies("t", onB...)
}

func relayAheadOfItsShards(t *testing.T, a *shop) {
	s := shardShop(t, a)
	setListOfB := func(names ...string) {
		must(t, plumbing.SetShards(t.Context(), s.b.client, &protocol.SetShardsRequest{Force: true, Name: "b", Names: names}))
	}
	setListOfB("a")
	onB := s.insertNumbered(keyOfShard("b"), 0, 1)
	r := s.startShardedRelay()
	r.awaitLog("the key belongs to shard a")
	onA := s.insertNumbered(keyOfShard("a"), 0, 2)
	s.awaitRows("1 = 1", len(onB))
	s.expectBodies("t", onA...)

	setListOfB(shardNames...)
	onB = append(onB, s.insertNumbered(keyOfShard("b"), 1, 2)...)
	s.awaitWaiting()
	s.b.expectBodies("t", onB...)
}

// A scan must not read a row that is newer than itself, because an earlier row of that key may have committed behind
// it.
func rowBehindAScan(t *testing.T, s *shop) {
	table, err := Open(s.url, nil)
	must(t, err)
	defer table.Close()
	r := New(table, Options{})
	r.addTarget(s.client)
	b := &batch{topic: "t", limit: 1, bypass: bypass{failures: []shardFailure{{client.ErrNotConnected, time.Now().Add(time.Hour)}}}}
	first := s.begin()
	s.add(first, "t", "k", "first")
	s.add(s.db, "t", "", "waits")
	must(t, r.beginScan(t.Context(), &b.bypass))
	_, lastID, more, err := r.read(t.Context(), b)
	must(t, err)
	b.bypass.advance(lastID, more)

	must(t, first.Commit())
	s.add(s.db, "t", "k", "second")
	if jobs, _, more, err := r.read(t.Context(), b); len(jobs) > 0 || more || err != nil {
		t.Errorf("the scan goes on with %d rows; more: %v, error: %v", len(jobs), more, err)
	}
}
