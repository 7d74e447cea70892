package broker

import (
	"cmp"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker/internal/front"
	"github.com/leasemq/leasemq/broker/internal/leader"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/system/enginehook"
	"github.com/leasemq/leasemq/internal/testing/logtest"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

func TestMain(m *testing.M) {
	testsize.CollectLessOften()
	m.Run()
}

// patience bounds each wait of a test for something that takes milliseconds on a quiet machine. Only a fault takes so
// long.
const patience = time.Minute

// testClock is a clock that tests move. Only its methods change it, because the log's flusher reads it at any time.
type testClock struct {
	mu   sync.Mutex
	mono time.Duration
	wall time.Time
}

func (c *testClock) Mono() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mono
}

func (c *testClock) Wall() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.wall
}

func (c *testClock) add(d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mono, c.wall = c.mono+d, c.wall.Add(d)
}

func (c *testClock) addMono(d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mono += d
}

func (c *testClock) addWall(d time.Duration) { c.setWall(c.Wall().Add(d)) }

func (c *testClock) setWall(wall time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.wall = wall
}

// rig is an engine with one event loop, driven by one goroutine: the test. Nothing happens by itself but
// the writing of the log.
type rig struct {
	t      testing.TB
	o      Options
	clock  *testClock
	e      *Engine
	loop   *Loop
	woken  chan struct{}
	next   uint64
	unread int // bytes that other connections hold

	runMembers, omittedResults int // see conn.withoutRuns
	receivedInBlocks           int // messages that connections have received in whole blocks
}

func newRig(t testing.TB, change func(*Options)) *rig {
	r := &rig{t: t, clock: &testClock{wall: time.Unix(1_790_000_000, 0)}}
	r.o = Options{
		Dir: testdir.New(t), IO: mmaplog.IOStaged, Fsync: mmaplog.SyncNever, SegmentBytes: 1 << 20,
		Clock:    r.clock,
		Internal: enginehook.Options{Manual: true, Verify: true, Seed: 1, FS: unsyncedFS{mmaplog.OS}},
	}
	if change != nil {
		change(&r.o)
	}
	if r.o.RingBytes == 0 { // every start touches the ring's memory, so a large ring slows all tests down
		r.o.RingBytes = int(min(max(r.o.SegmentBytes, 1<<20), 4<<20))
	}
	r.open()
	t.Cleanup(func() {
		if r.e != nil {
			if err := r.e.Check(); err != nil {
				t.Error(err)
			}
			if r.e.Err() != nil {
				r.e.Abort()
				return
			}
			if err := r.e.Close(); err != nil {
				t.Error(err)
			}
		}
	})
	return r
}

func (r *rig) open() {
	r.t.Helper()
	o := r.o
	o.Watermark = cmp.Or(o.Watermark, NoWatermark) // the disk of the machine must not decide a test
	e, err := Open(o)
	if err != nil {
		r.t.Fatal(err)
	}
	r.e = e
	r.woken = make(chan struct{}, 1)
	woken := r.woken
	r.loop = e.NewLoop(func() {
		select {
		case woken <- struct{}{}:
		default:
		}
	})
}

// restart kills the engine and opens the directory again. What the test committed must be there.
func (r *rig) restart() {
	r.t.Helper()
	r.commit()
	if err := r.e.Check(); err != nil {
		r.t.Fatal(err)
	}
	r.e.Abort()
	r.open()
}

// commit waits until the log has written everything, and lets the loop see it.
func (r *rig) commit() {
	r.t.Helper()
	for r.e.Log().Committed() < r.e.Log().Appended() {
		r.e.Log().WantSync(r.e.Log().Appended())
		r.e.Log().Kick()
		r.await()
	}
	r.loop.Wake()
}

// await waits for something to wake the loop.
func (r *rig) await() {
	select {
	case <-r.woken:
	case <-time.After(time.Millisecond): // the log wakes a loop only when it owes something
	}
	r.loop.Wake()
}

// until runs the loop until done returns true. what names the awaited event if the wait fails.
func (r *rig) until(what string, done func() bool) {
	r.t.Helper()
	for began := time.Now(); !done(); r.await() {
		if time.Since(began) > patience {
			r.t.Fatal("gave up waiting for ", what)
		}
	}
}

// advance moves the clocks in ticks. In the middle of a long time, it runs the timers only twice a minute.
func (r *rig) advance(d time.Duration) {
	const (
		tick, longTick = 250 * time.Millisecond, 30 * time.Second
		margin         = time.Hour // at each end, with ordinary ticks
	)
	for whole := d; d > 0; {
		step := min(d, tick)
		if whole-d >= margin && d-longTick >= margin {
			step = longTick
			r.e.node.Hold(func(*journal.Tx) {
				for range longTick / tick { // the lease clock takes a larger step for an outage
					r.clock.add(tick)
					r.e.node.Lease.Tick(r.clock.Mono())
				}
			})
		} else {
			r.clock.add(step)
		}
		r.e.Tick()
		r.e.FireDue()
		r.loop.Wake()
		d -= step
	}
}

// again has the engine start anew from the log, then from a snapshot.
func (r *rig) again(check func(what string)) {
	r.t.Helper()
	check("at once")
	r.restart()
	check("from the log")
	if _, err := r.e.Snapshot(); err != nil {
		r.t.Fatal(err)
	}
	r.restart()
	check("from a snapshot")
}

// tickFor is advance with the ticks of a broker that has something due soon. A loop that asks to be woken again
// is, as by the front: it does not wait for the next tick.
func (r *rig) tickFor(d time.Duration) {
	for ; d > 0; d -= leader.FineTick {
		r.advance(leader.FineTick)
		for len(r.woken) > 0 {
			r.await()
		}
	}
}

// cut zeroes the log from a position on.
func (r *rig) cut(end uint64) {
	files, err := filepath.Glob(filepath.Join(r.o.Dir, "log", "*.log"))
	if err != nil || len(files) == 0 {
		r.t.Fatalf("no log files: %v", err)
	}
	slices.Sort(files)
	for _, name := range files {
		var base uint64
		if _, err := fmt.Sscanf(filepath.Base(name), "%d.log", &base); err != nil {
			r.t.Fatal(err)
		}
		st, err := os.Stat(name)
		if err != nil {
			r.t.Fatal(err)
		}
		if from := int64(end) - int64(base); from < st.Size() {
			from = max(from, 64) // the header of the file stays
			f, err := os.OpenFile(name, os.O_WRONLY, 0)
			if err != nil {
				r.t.Fatal(err)
			}
			if _, err := f.WriteAt(make([]byte, st.Size()-from), from); err != nil {
				r.t.Fatal(err)
			}
			if err := f.Close(); err != nil {
				r.t.Fatal(err)
			}
		}
	}
}

// machineClock is a testClock of a machine that can sleep and start anew.
type machineClock struct {
	*testClock
	boot  [16]byte
	slept time.Duration
}

func (c *machineClock) Boot() ([16]byte, time.Duration) { return c.boot, c.mono + c.slept }

// sleep has the machine sleep: only the monotonic clock stands still.
func (c *machineClock) sleep(d time.Duration) {
	c.slept += d
	c.wall = c.wall.Add(d)
}

func machineRig(t *testing.T, o func(*Options)) (*rig, *machineClock) {
	var m *machineClock
	r := newRig(t, func(x *Options) {
		m = &machineClock{testClock: x.Clock.(*testClock), boot: [16]byte{1}}
		x.Clock = m
		if o != nil {
			o(x)
		}
	})
	return r, m
}

// sharedClock is a clock that a test moves while goroutines of the engine read it.
type sharedClock struct{ ms atomic.Int64 }

func (c *sharedClock) Mono() time.Duration { return time.Duration(c.ms.Load()) * time.Millisecond }
func (c *sharedClock) Wall() time.Time     { return time.UnixMilli(1_790_000_000_000 + c.ms.Load()) }

func wallMs(t time.Time) uint64 { return uint64(t.UnixMilli()) }

// limitedRig is a broker with limits, and what it logs.
func limitedRig(t *testing.T, l Limits) (*rig, *logtest.Buffer) {
	lines := new(logtest.Buffer)
	return newRig(t, func(o *Options) {
		o.Limits, o.Logger = l, slog.New(slog.NewTextHandler(lines, nil))
	}), lines
}

// logged are the lines of a rig that say something, since the last look.
func logged(lines *logtest.Buffer, what string) (found []string) {
	for line := range strings.Lines(lines.Take()) {
		if strings.Contains(line, what) {
			found = append(found, line)
		}
	}
	return found
}

func ptr[T any](v T) *T { return &v }

// The tests of this package drive the whole engine. These are the values of internal constants that they rely on.
const (
	backupIdle       = time.Minute
	deadTopicKeyMs   = 3_600_000
	defaultQueues    = 8
	evictChunk       = 8 << 20
	failedLogin      = time.Second
	markSlice        = 4096
	maxBackups       = 4
	minRetryAfter    = 100 * time.Millisecond
	misplacedWaitMs  = 5000
	popOutput        = 4 << 20
	throttleLogEvery = time.Minute
)

// enter takes the journal lock. The caller must unlock the node.
func (e *Engine) enter() *node.Node {
	e.node.Lock()
	return e.node
}

func (e *Engine) leader() *leader.Leader { return e.front.Leader() }

// served reports whether the engine has a handler for an opcode.
func (e *Engine) served(code protocol.Opcode) bool {
	_, query := e.front.Queries.Handlers()[code]
	return query || e.leader().Handler(code) != nil
}

// inspect describes the rig's loop and, unless c is nil, a connection.
func (r *rig) inspect(c Peer) front.Inspection { return r.e.front.Inspect(r.loop, c) }

// holds is how often the section was entered while do ran.
func (r *rig) holds(do func()) uint64 {
	count := func() uint64 { return r.e.leader().Inspect().Holds }
	before := count()
	do()
	return count() - before - 1
}

func unverified(o *Options) { o.Internal.Verify, o.SegmentBytes, o.RingBytes = false, 16<<20, 16<<20 }
