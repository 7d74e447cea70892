package consumequeue

import (
	"iter"
	"math/rand/v2"
	"runtime"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/internal/testing/testsize"
)

// harness stands in for the broker. It owns the journal lock, the ends of the queues, and their expected contents.
type harness struct {
	t     testing.TB
	o     Options
	x     *Index
	mu    sync.Mutex
	woken chan struct{} // OnLoad
	ends  map[queueKey]uint64
	now   int64

	begins  map[queueKey]uint64
	holes   map[queueKey][]uint64 // OnHole, guarded by holesMu
	holesMu sync.Mutex

	patience *time.Timer
}

func newHarness(t testing.TB, o Options) *harness {
	s := &harness{t: t, o: o, woken: make(chan struct{}, 1), ends: map[queueKey]uint64{}, begins: map[queueKey]uint64{}, holes: map[queueKey][]uint64{}, patience: time.NewTimer(time.Hour)}
	if s.o.Dir == "" {
		s.o.Dir = testdir.New(t)
	}
	if s.o.TailBytes == 0 {
		s.o.TailBytes = 1 // each idle tail goes to the writer
	}
	if s.o.MayMap == nil {
		s.o.MayMap = func() bool { return true }
	}
	s.o.OnLoad = func() {
		select {
		case s.woken <- struct{}{}:
		default:
		}
	}
	s.o.OnFail = func(err error) { t.Errorf("OnFail: %v", err) }
	s.o.OnHole = func(topic uint32, queue uint16, offset uint64) {
		s.holesMu.Lock()
		defer s.holesMu.Unlock()
		k := queueKey{topic, queue}
		s.holes[k] = append(s.holes[k], offset)
	}
	t.Cleanup(func() { s.x.Abort() })
	return s
}

func (s *harness) open() {
	s.t.Helper()
	x, err := Open(s.o)
	if err != nil {
		s.t.Fatal(err)
	}
	s.x = x
}

// start opens the index, and replays the entries of each queue from the offset that from returns up to the queue's end.
func (s *harness) start(from func(queueKey) uint64) {
	s.t.Helper()
	s.open()
	if err := s.recover(from); err != nil {
		s.t.Fatal(err)
	}
	s.x.Start()
}

func (s *harness) recover(from func(queueKey) uint64) error {
	next := map[queueKey]uint64{}
	for {
		progress := false
		for _, k := range s.keys() {
			at, ok := next[k]
			if !ok {
				at = from(k)
			}
			// Queues take turns, as they do in a log.
			for range 50 {
				if at >= s.ends[k] {
					break
				}
				if err := s.x.Recover(k.topic, k.queue, at, entryOf(k, at)); err != nil {
					return err
				}
				at++
				progress = true
			}
			next[k] = at
		}
		if !progress {
			return s.x.FinishRecovery(s.queueEnds())
		}
	}
}

func (s *harness) keys() []queueKey {
	keys := make([]queueKey, 0, len(s.ends))
	for k := range s.ends {
		keys = append(keys, k)
	}
	slices.SortFunc(keys, func(a, b queueKey) int {
		return int(a.topic)<<16 + int(a.queue) - int(b.topic)<<16 - int(b.queue)
	})
	return keys
}

func (s *harness) queueEnds() iter.Seq[QueueEnd] {
	return func(yield func(QueueEnd) bool) {
		for _, k := range s.keys() {
			if !yield(QueueEnd{Topic: k.topic, Queue: k.queue, Begin: s.begins[k], End: s.ends[k]}) {
				return
			}
		}
	}
}

func fromStart(queueKey) uint64 { return 0 }

// do runs f under the journal lock.
func (s *harness) do(f func()) {
	s.mu.Lock()
	s.x.Poll()
	f()
	s.mu.Unlock()
	s.x.Kick()
}

func (s *harness) wait() {
	s.t.Helper()
	s.patience.Reset(time.Minute)
	select {
	case <-s.woken:
	case <-s.patience.C:
		s.t.Fatal("OnLoad was not called")
	}
}

// append adds n entries, as fast as the writer allows.
func (s *harness) append(k queueKey, n int) {
	s.t.Helper()
	for n > 0 {
		s.do(func() {
			q := s.x.Queue(k.topic, k.queue)
			for ; n > 0; n-- {
				if s.x.DirtyFree() <= 0 {
					break
				}
				at := q.Append(entryOf(k, s.ends[k]))
				if at != s.ends[k] {
					s.t.Fatalf("%v: appended at %d, want %d", k, at, s.ends[k])
				}
				s.ends[k]++
			}
		})
		if n > 0 {
			s.wait()
		}
	}
}

// lookup finds an entry the way a pop does.
func (s *harness) lookup(k queueKey, offset uint64) Entry {
	s.t.Helper()
	var e Entry
	found := false
	for range 10000 {
		s.do(func() {
			b, ok := s.x.Queue(k.topic, k.queue).Block(offset)
			if ok {
				e, found = b.Entries[offset-b.First], true
				if b.To > s.ends[k] || b.First%BlockEntries != 0 {
					s.t.Fatalf("%v: block %d [%d,%d), end %d", k, b.First, b.From, b.To, s.ends[k])
				}
				for o := max(b.From, s.begins[k]); o < b.To; o++ {
					if b.Entries[o-b.First] != entryOf(k, o) {
						s.t.Fatalf("%v: offset %d has %+v, looked up %d", k, o, b.Entries[o-b.First], offset)
					}
				}
			}
		})
		if found {
			return e
		}
		s.wait()
	}
	s.t.Fatalf("%v: offset %d never became resident", k, offset)
	return e
}

// setBegin raises the Begin of a queue.
func (s *harness) setBegin(k queueKey, offset uint64) {
	s.do(func() { s.x.Queue(k.topic, k.queue).SetBegin(offset) })
	s.begins[k] = max(s.begins[k], min(offset, s.ends[k]))
}

// until polls for work that a background goroutine finishes without a notification.
func (s *harness) until(what string, done func() bool) {
	s.t.Helper()
	s.patience.Reset(time.Minute)
	for !done() {
		select {
		case <-s.patience.C:
			s.t.Fatalf("timed out waiting for: %s", what)
		default:
			runtime.Gosched()
		}
	}
}

// swept waits until the sweeper has done all it was asked for.
func (s *harness) swept() {
	s.t.Helper()
	s.until("the sweeper has nothing to do", func() bool {
		s.x.mu.Lock()
		defer s.x.mu.Unlock()
		return len(s.x.toSweep)+len(s.x.drops) == 0 && !s.x.sweeping
	})
}

func (s *harness) tick(ms int64) {
	s.now += ms
	s.do(func() { s.x.Tick(s.now) })
}

// settled waits until the writer has stored everything that was handed to it.
func (s *harness) settled() {
	s.t.Helper()
	if err := s.x.awaitWriter(); err != nil {
		s.t.Fatal(err)
	}
}

// checkAll reads every entry of every queue.
func (s *harness) checkAll() {
	s.t.Helper()
	for _, k := range s.keys() {
		s.checkRead(k, s.begins[k], int(s.ends[k]-s.begins[k]), true)
		if q := s.x.Queue(k.topic, k.queue); q.End() != s.ends[k] {
			s.t.Fatalf("%v: End %d, want %d", k, q.End(), s.ends[k])
		}
	}
}

func (s *harness) checkRead(k queueKey, offset uint64, n int, all bool) {
	s.t.Helper()
	dst := make([]Entry, n+1)
	got, err := s.x.Read(k.topic, k.queue, offset, dst)
	if err != nil {
		s.t.Fatal(err)
	}
	if got < n || all && got > n {
		s.t.Fatalf("%v: read %d entries from %d, want %d", k, got, offset, n)
	}
	for i, e := range dst[:got] {
		if want := entryOf(k, offset+uint64(i)); e != want {
			s.t.Fatalf("%v: offset %d reads %+v, want %+v", k, offset+uint64(i), e, want)
		}
	}
}

// entryOf returns the entry that all tests store at an offset.
func entryOf(k queueKey, offset uint64) Entry {
	h := (uint64(k.topic)<<48 ^ uint64(k.queue)<<32 ^ offset + 1) * 0x9E3779B97F4A7C15
	return Entry{Position: 64 + offset*8, Size: uint32(h>>40) + 1, Flags: uint32(h), TagHash: h, OrderHash: ^h}
}

func newRand(t testing.TB) *rand.Rand {
	seed := testsize.Seed()
	t.Logf("seed %d", seed)
	return rand.New(rand.NewPCG(seed, 1))
}
