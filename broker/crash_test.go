package broker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/testing/crashfs"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// The disk of these tests (package crashfs) keeps apart what was synced and what was not. A broker lives on it, its clients keep
// a ledger of what they were told (crash_ledger_test.go), and the disk stops at some operation. Then either the process
// dies, and the next one finds all that was written; or the power fails, and of what was not synced any set of sectors and any
// prefix of the directory changes is left. Whatever was told is there afterwards, what was settled does not come back, and
// nothing is there that was never sent:
//
//   - under `always`, and when only the process died, everything that was answered;
//   - under `interval`, when the power failed, everything that lies below the end of the log as recovered.

// trialModes are the ways to run a log.
var trialModes = []struct {
	io    mmaplog.IOMode
	fsync mmaplog.Policy
}{
	{mmaplog.IOStaged, mmaplog.SyncAlways}, {mmaplog.IOMapped, mmaplog.SyncAlways},
	{mmaplog.IOStaged, mmaplog.SyncInterval}, {mmaplog.IOMapped, mmaplog.SyncInterval},
}

// metTrials is what happened in all trials of a test.
type metTrials struct {
	mu  sync.Mutex
	met map[string]int
}

func (m *metTrials) add(met map[string]int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.met == nil {
		m.met = map[string]int{}
	}
	for what, n := range met {
		m.met[what] += n
	}
}

// need wants rare cases to be met, or nothing is proved of them. While chance has left one out it runs another trial,
// up to most.
func (m *metTrials) need(t *testing.T, most int, another func(i int), rare ...string) {
	for i := 0; !t.Failed(); i++ {
		if rare = slices.DeleteFunc(rare, func(what string) bool { return m.met[what] > 0 }); len(rare) == 0 {
			return
		}
		if i == most {
			t.Fatalf("not met: %q", rare)
		}
		another(i)
	}
}

func (m *metTrials) log(t *testing.T) {
	for _, what := range slices.Sorted(maps.Keys(m.met)) {
		t.Logf("%7d %s", m.met[what], what)
	}
}

// TestCrashesAnywhere runs random histories on a disk that stops somewhere in each life of the broker.
func TestCrashesAnywhere(t *testing.T) {
	t.Parallel()
	trials := testsize.Choose(3, 4, 14)
	if *seedFlag != 0 {
		trials = 1
	}
	seed := cmp.Or(*seedFlag, testsize.Seed())
	var met metTrials
	run := func(t *testing.T, m, i int) {
		mode := trialModes[m]
		runTrial(t, seed+uint64(i), func(t *testing.T, seed uint64) {
			x := newTrial(t, seed, mode.io, mode.fsync)
			for range 4 {
				x.disk.FreezeAt(1 + x.rnd.IntN(300))
				x.life(60)
			}
			x.lastLife()
			met.add(x.met)
		})
	}
	t.Run("modes", func(t *testing.T) {
		for m, mode := range trialModes {
			t.Run(fmt.Sprint(mode.io, " ", mode.fsync), func(t *testing.T) {
				t.Parallel()
				for i := range trials {
					run(t, m, i)
				}
			})
		}
	})
	defer met.log(t)
	if *seedFlag != 0 {
		return
	}
	another := func(i int) { run(t, i%len(trialModes), trials+i) }
	met.need(t, 100, another, "members of runs", "members stored in blocks", "members received in blocks")
	if !testsize.Long() {
		return
	}
	met.need(t, 1000, another,
		"the process died", "the power failed", "the disk stopped during recovery", "segments removed", "messages copied forward", "messages kept that nobody was given",
		"a send repeated", "a lease of before a crash settled", "an ack of before a crash repeated", "a lease reclaimed",
		"a start with a snapshot", "a start whose index files were harmed", "a start that found index entries lost", "a start compared with the state before",
		"a dead letter found after a crash", "RETRY_DEAD answered", "DROP_DEAD answered", "CANCEL answered", "a checkpoint that came back",
	)
}

// TestCrashesEverywhere runs one short history as often as the disk has operations in it, and stops it at each of
// them, or at a sample.
func TestCrashesEverywhere(t *testing.T) {
	t.Parallel()
	seed := cmp.Or(*seedFlag, testsize.Seed())
	var met metTrials
	t.Run("modes", func(t *testing.T) {
		for _, mode := range trialModes {
			t.Run(fmt.Sprint(mode.io, " ", mode.fsync), func(t *testing.T) {
				t.Parallel()
				next := sampleSteps(seed, testsize.Choose(8, 8, 1))
				for n, done := 1, false; !done; n = next(n) {
					runTrial(t, seed, func(t *testing.T, seed uint64) {
						t.Logf("the disk stops at operation %d", n)
						x := newTrial(t, seed, mode.io, mode.fsync)
						x.disk.FreezeAt(n)
						done = !x.life(12)
						x.disk.FreezeAt(1 + x.rnd.IntN(60))
						x.life(4)
						x.lastLife()
						met.add(x.met)
					})
				}
			})
		}
	})
	met.log(t)
}

// runTrial runs a trial as a subtest that says its seed only when it fails.
func runTrial(t *testing.T, seed uint64, trial func(t *testing.T, seed uint64)) {
	t.Helper()
	if !t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) { trial(t, seed) }) {
		t.FailNow()
	}
}

// life is one broker from its start to its end, which is that of the disk, or comes after some steps. It tells whether the
// disk stopped by itself.
func (t *trial) life(steps int) (stopped bool) {
	t.t.Helper()
	if err := t.begin(); err != nil {
		if !strings.Contains(err.Error(), crashfs.ErrFrozen.Error()) { // the log does not wrap what it cannot go on after
			t.t.Fatalf("start: %v", err)
		}
		t.met["the disk stopped during recovery"]++
		t.crash()
		return true
	}
	t.checkStart()
	if !t.stop {
		t.found()
	}
	for range steps {
		if t.stop || t.disk.Frozen() {
			break
		}
		t.step()
	}
	stopped = t.disk.Frozen()
	if !stopped {
		t.disk.Freeze()
	}
	t.end()
	t.crash()
	return stopped
}

// lastLife starts a broker on a sound disk, and takes from it everything that there is.
func (t *trial) lastLife() {
	t.t.Helper()
	t.disk.FreezeAt(0)
	t.faulty = false
	if err := t.begin(); err != nil {
		t.t.Fatalf("last start: %v", err)
	}
	t.checkStart()
	t.checkDelivered(t)
	if err := t.e.Check(); err != nil {
		t.t.Fatal(err)
	}
	if err := t.e.Err(); err != nil {
		t.t.Fatal(err)
	}
	if n, holes := t.e.node.Stats.Unreadable.Load(), t.e.node.Stats.IndexHoles.Load(); n+holes > 0 {
		t.t.Fatalf("%d messages were unreadable, %d index entries wrong", n, holes)
	}
	if err := t.e.Close(); err != nil {
		t.t.Fatal(err)
	}
}

// crash makes of the disk what the next start finds.
func (t *trial) crash() {
	if t.rnd.IntN(3) == 0 {
		t.met["the process died"]++
		t.disk = t.disk.Kill()
	} else {
		t.met["the power failed"]++
		t.powerCut = true
		t.disk = t.disk.Crash(t.rnd)
		if t.queues.crash(t.t, t.rnd) > 0 {
			t.met["a start that found index entries lost"]++
		}
		t.harmIndex()
	}
	t.o.Internal.FS = t.disk
}

// harmIndex takes some of the index files away, or their ends.
func (t *trial) harmIndex() {
	if t.rnd.IntN(3) > 0 {
		return
	}
	err := filepath.WalkDir(filepath.Join(t.o.Dir, "queues"), func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		switch t.rnd.IntN(3) {
		case 0:
			return os.Remove(path)
		case 1:
			return os.Truncate(path, int64(t.rnd.IntN(3))*int64(t.rnd.IntN(6000)))
		}
		return nil
	})
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		t.t.Fatal(err)
	}
	t.harmed = true
	t.met["a start whose index files were harmed"]++
}

// checkStart holds what a start has made of the disk against what the clients know.
func (t *trial) checkStart() {
	t.t.Helper()
	found := t.e.Log().Recovery()
	if found.From > 0 {
		t.met["a start with a snapshot"]++
	}
	if err := t.e.Check(); err != nil {
		t.t.Fatal(err)
	}
	if t.powerCut && t.o.Fsync != mmaplog.SyncAlways {
		t.forget(t.cuts())
	}
	if t.e.node.Reindexed && !t.harmed {
		t.t.Fatal("index entries that a snapshot stood for were gone")
	}
	t.powerCut = false
	t.checkState(found.End)
	t.greet()
	for _, check := range []func(*trial){t.checkQueues, t.checkDead, t.checkSessions, t.checkRepeats, t.checkHeld, t.checkSettled} {
		if check(t); t.stop {
			return
		}
	}
}

// checkState compares the state with what it was when the log ended there. The epoch that has begun since is in the state of the
// leases only.
func (t *trial) checkState(end uint64) {
	t.t.Helper()
	i, exact := slices.BinarySearch(t.ends, end)
	if !exact {
		i-- // only a record of the log's own lies between
	}
	// A record may have been observed twice at one position, in two lives: the later one counts.
	t.ends = t.ends[:min(i+1, len(t.ends))]
	if i >= 0 && i < len(t.ends) {
		want := t.observed[t.ends[i]]
		if got := t.e.Hash(); got[0] != want[0] || got[1] != want[1] || got[3] != want[3] {
			t.t.Fatalf("the log ends at %d: the state is %x, at %d it was %x", end, got, t.ends[i], want)
		}
		t.met["a start compared with the state before"]++
	}
	end = t.e.Log().Appended()
	t.ends = append(t.ends, end)
	t.observed[end] = t.e.Hash()
}

// cuts tells at which position the records of each epoch end.
func (t *trial) cuts() func(epoch uint32) uint64 {
	t.t.Helper()
	begins := map[uint32]uint64{}
	log := t.e.Log()
	err := log.Scan(context.Background(), log.First(), log.Appended(), func(r mmaplog.Record) error {
		if r.Header.Type == codec.TypeEpoch {
			begins[r.Header.Epoch] = r.Header.Position
		}
		return nil
	})
	if err != nil {
		t.t.Fatal(err)
	}
	return func(epoch uint32) uint64 {
		end := ^uint64(0)
		for later, begin := range begins {
			if later > epoch {
				end = min(end, begin)
			}
		}
		return end
	}
}

// TestFirstAckWinsIfACrashHasLostTheSecondGrant fixes a history that TestCrashesAnywhere meets only rarely.
func TestFirstAckWinsIfACrashHasLostTheSecondGrant(t *testing.T) {
	t.Parallel()
	x := newTrial(t, 1, mmaplog.IOStaged, mmaplog.SyncAlways)
	x.drops = false
	if err := x.begin(); err != nil {
		t.Fatal(err)
	}
	x.found()
	x.send("t0", 1)
	s := x.consumer("g0")
	first, _ := x.pop(s, "t0", 1, false)
	x.advance(10 * time.Second)
	x.commit()
	beforeSecondGrant, synced := x.disk.Clone(), x.e.Log().Synced()
	second, _ := x.pop(s, "t0", 1, false)
	if len(first) != 1 || len(second) != 1 {
		t.Fatalf("the pops returned %d and %d messages, want one each", len(first), len(second))
	}
	x.doubtGrants(x.e.Epoch(), synced)
	x.disk.Freeze()
	x.end()
	x.o.Internal.FS = beforeSecondGrant.Kill()
	if err := x.begin(); err != nil {
		t.Fatal(err)
	}
	defer x.end()
	x.greet()

	if results, _ := x.ack(s, first...); results[0].Status != protocol.OK {
		t.Fatalf("the ack of the first grant got %s", results[0].Status)
	}
	for range 50 { // each check acks a random third of the leases that the ledger believes to be held
		x.checkHeld(x)
	}
	if results, _ := x.ack(s, second...); results[0].Status != protocol.AlreadySettled {
		t.Errorf("the ack of the lost grant got %s, want ALREADY_SETTLED", results[0].Status)
	}
}

// TestAStartThatDied: wherever the disk stops during a start, the next one serves, also within the same second, and when the record of the epoch
// is the first of a new segment.
func TestAStartThatDied(t *testing.T) {
	t.Parallel()
	for _, mode := range trialModes {
		t.Run(fmt.Sprint(mode.io, " ", mode.fsync), func(t *testing.T) {
			// Given a log whose last segment has room for its own end, and for nothing else,
			x := newTrial(t, 1, mode.io, mode.fsync)
			if err := x.begin(); err != nil {
				t.Fatal(err)
			}
			x.c.call(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "q", Queues: 1})
			log := x.e.Log()
			send := func(body int) int {
				before := log.Appended()
				x.c.sendBodies("q", strings.Repeat("x", body))
				return int(log.Appended() - before)
			}
			left := func() int { return int(log.SegmentEnd(log.Appended()) - log.Appended()) }
			around := send(800) - 800
			for left() > 8000 {
				send(4000)
			}
			send(left() - codec.HeaderBytes - around)
			if n := left(); n < codec.HeaderBytes || n >= 2*codec.HeaderBytes {
				t.Fatalf("%d bytes are left", n)
			}
			x.commit()
			x.disk.Freeze()
			x.end()
			disk := x.disk.Kill().Clone()
			// when a start dies at each of its steps,
			died := 0
			for n, err := 1, error(nil); n == 1 || err != nil; n++ {
				x.disk = disk.Clone()
				x.o.Internal.FS = x.disk
				x.disk.FreezeAt(n)
				if err = x.begin(); err == nil {
					x.disk.Freeze()
					x.end()
				} else {
					died++
				}
				x.o.Internal.FS = x.disk.Kill()
				// then the next one serves.
				if again := x.begin(); again != nil {
					t.Fatalf("the disk stopped at operation %d (%v), then: %v", n, err, again)
				}
				x.c.sendBodies("q", "served")
				x.disk.Freeze()
				x.end()
			}
			if died < 5 {
				t.Fatalf("only %d starts died", died)
			}
		})
	}
}

// evenSource makes IntN(2) always return 0.
type evenSource struct{}

func (evenSource) Uint64() uint64 { return 1 << 62 }

func TestSecondPowerCutKeepsAnIndexThatWasAheadOfTheLog(t *testing.T) {
	t.Parallel()
	x := newTrial(t, 1, mmaplog.IOStaged, mmaplog.SyncInterval)
	x.o.FsyncInterval = time.Hour
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	losesEverything := rand.New(evenSource{})
	cutPowerAndStart := func(disk *crashDisk) {
		x.end()
		x.queues.crash(t, losesEverything)
		x.disk, x.o.Internal.FS = disk, disk
		must(x.begin())
	}
	must(x.begin())
	x.c.call(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "q", Queues: 1})
	x.c.sendBodies("q", "in the snapshot")
	_, err := x.e.Snapshot()
	must(err)
	durable := x.disk.Clone()
	x.c.sendBodies("q", "only in the index")
	must(x.e.node.Index.Sync())

	cutPowerAndStart(durable)
	cutPowerAndStart(x.disk.Clone())
	defer x.end()
	if x.e.node.Reindexed {
		t.Error("the index was rebuilt from the whole log")
	}
}

// TestNthFailure runs a short history with a fault of the disk in the nth operation, for every n, or for a sample,
// until none is left. The broker goes on, or fails and answers nothing any more but STORE_FAILED, or does not even
// start. Then the process dies, or the power fails - after a failed flush the disk does not have what reads well -
// and on a sound disk everything that was told is there.
func TestNthFailure(t *testing.T) {
	t.Parallel()
	seed := cmp.Or(*seedFlag, testsize.Seed())
	faults := []error{syscall.EIO, syscall.ENOSPC, &crashfs.ShortWrite{Err: syscall.EIO}}
	var met metTrials
	t.Run("modes", func(t *testing.T) {
		for i, mode := range trialModes {
			next := func(n int) int { return n + 1 }
			if !testsize.Long() {
				next = sampleSteps(seed+uint64(i), testsize.Choose(45, 30, 15))
			} else if i%3 > 0 { // every operation where stores and policies are unlike, else some
				next = nextPrime
			}
			t.Run(fmt.Sprint(mode.io, " ", mode.fsync), func(t *testing.T) {
				t.Parallel()
				for n, i, hit := 1, int(seed%3), true; hit; n, i = next(n), i+1 {
					runTrial(t, seed, func(t *testing.T, seed uint64) {
						t.Logf("operation %d of the disk fails", n)
						x := newTrial(t, seed, mode.io, mode.fsync)
						hit = x.lifeWithFault(n, faults[i%len(faults)])
						if x.faulty = false; x.rnd.IntN(2) == 0 { // what a kill has left must be durable when it is served
							x.life(2)
						}
						x.lastLife()
						met.add(x.met)
					})
				}
			})
		}
	})
	met.log(t)
}

// sampleSteps returns a function that goes from one operation of the disk to a later one, a number of them on average.
func sampleSteps(seed uint64, mean int) func(n int) int {
	rnd := rand.New(rand.NewPCG(seed, 0))
	return func(n int) int { return n + 1 + rnd.IntN(2*mean-1) }
}

func nextPrime(n int) int {
	for n++; ; n++ {
		prime := true
		for d := 2; d*d <= n && prime; d++ {
			prime = n%d != 0
		}
		if prime {
			return n
		}
	}
}

// lifeWithFault is two lives of a broker, the process dies between them, in which the nth operation of the disk fails, once. It
// tells whether there were so many.
func (t *trial) lifeWithFault(n int, fault error) (hit bool) {
	t.t.Helper()
	t.faulty = true
	var ops atomic.Int64
	var what atomic.Value
	t.disk.SetFault(func(op, name string) error {
		if ops.Add(1) != int64(n) {
			return nil
		}
		what.Store(op)
		return fault
	})
	for range 2 {
		if err := t.begin(); err != nil {
			if what.Load() == nil {
				t.t.Fatalf("start: %v", err)
			}
			t.met["a start that failed"]++
			break
		}
		t.checkStart()
		if !t.stop {
			t.found()
		}
		for range 12 {
			if t.stop {
				break
			}
			t.step()
		}
		if _, err := t.e.Snapshot(); err != nil && what.Load() == nil {
			t.t.Fatal(err)
		}
		failed := t.e.Err()
		if failed != nil && what.Load() == nil {
			t.t.Fatal(failed)
		}
		if failed != nil {
			t.checkNothingIsTold()
			t.met["a broker that failed"]++
			t.end()
			break
		}
		t.end()
		t.disk = t.disk.Kill()
	}
	t.disk.SetFault(nil)
	hit = what.Load() != nil
	if hit {
		t.met[fmt.Sprintf("%s: %v", what.Load(), fault)]++
	}
	t.crash()
	return hit
}

// checkNothingIsTold sees that a broker that has failed answers nothing but that.
func (t *trial) checkNothingIsTold() {
	t.t.Helper()
	requests := map[protocol.Opcode]interface{ Append([]byte) []byte }{
		protocol.OpSend:       &protocol.SendRequest{Topic: "t0", Queue: protocol.AnyQueue, Messages: [][]byte{encoded(t.t, "never told")}},
		protocol.OpListTopics: nil,
		protocol.OpRegister:   &protocol.RegisterRequest{Group: "g0", ConsumerID: "late", Nonce: [16]byte{1}},
	}
	for _, s := range t.sessions {
		requests[protocol.OpPop] = popRequest(s.id, "t0", 1)
		requests[protocol.OpHeartbeat] = &protocol.HeartbeatRequest{Session: s.id}
	}
	for code, request := range requests {
		if a, ok := t.ask(code, protocol.FlagCreate, request); ok {
			t.t.Fatalf("%s of a broker that has failed: %s", code, a.Status)
		}
	}
}
