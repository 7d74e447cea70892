package netserver

import (
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/panjf2000/gnet/v2"

	"github.com/leasemq/leasemq/internal/system/netconn"
	"github.com/leasemq/leasemq/internal/testing/testwait"
	"github.com/leasemq/leasemq/protocol"
)

func TestWakesBeforeTheRunAreOne(t *testing.T) {
	inFrame, proceed := make(chan struct{}), make(chan struct{})
	f := &fake{}
	f.frame = func(_ netconn.Peer, h protocol.Header, _ []byte) bool {
		if h.Opcode == protocol.OpPop {
			inFrame <- struct{}{}
			<-proceed
		}
		return true
	}
	fx := start(t, Options{}, f)
	c := fx.greeted()
	c.send(request(protocol.OpPop, 2, nil))
	<-inFrame
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			for range 1000 {
				f.wake()
			}
		})
	}
	wg.Wait()
	proceed <- struct{}{}
	c.expect(2, nil)
	testwait.Until(t, "the wake ran", func() bool { return f.wakes.Load() > 0 })
	fx.settle()
	if n := f.wakes.Load(); n != 1 {
		t.Errorf("8,000 calls while the loop was busy led to %d runs", n)
	}
}

// A change that precedes a wake is seen by a later run, even if the wake was requested while Wake was running.
func TestNoWakeIsLost(t *testing.T) {
	var stored, seen atomic.Int64
	f := &fake{}
	f.onWake = func() { seen.Store(stored.Load()) }
	fx := start(t, Options{}, f)
	fx.greeted()
	for i := int64(1); i <= 20_000; i++ {
		stored.Store(i)
		f.wake()
		if i%100 == 0 {
			testwait.Until(t, "the wake saw it", func() bool { return seen.Load() == i })
		}
	}
}

func TestAWakeDuringAWakeRunsOnceMore(t *testing.T) {
	inWake, proceed := make(chan struct{}), make(chan struct{})
	f := &fake{}
	f.onWake = func() {
		inWake <- struct{}{}
		<-proceed
	}
	fx := start(t, Options{}, f)
	fx.greeted()
	f.wake()
	<-inWake
	for range 100 {
		f.wake()
	}
	proceed <- struct{}{}
	<-inWake // once more, without any traffic
	proceed <- struct{}{}
	fx.settle()
	if n := f.wakes.Load(); n != 2 {
		t.Errorf("%d runs, want 2", n)
	}
}

// storm calls wake continuously from one goroutine.
type storm struct {
	stop  atomic.Bool
	ended sync.WaitGroup
}

func newStorm(f *fake) *storm {
	s := &storm{}
	s.ended.Go(func() {
		for !s.stop.Load() {
			f.wake()
			runtime.Gosched() // keep the loop busy without starving it of CPU
		}
	})
	return s
}

func (s *storm) end() {
	s.stop.Store(true)
	s.ended.Wait()
}

// gnet polls its sockets only when its task queue is empty. Requests must still be served if every run of Wake finds
// that another wake has arrived.
func TestWakesDoNotStarveIO(t *testing.T) {
	f := &fake{}
	f.onWake = func() { f.wake() } // the worst case: every run finds another wake
	fx := start(t, Options{}, f)
	c := fx.greeted()
	storm := newStorm(f)
	defer storm.end()
	for id := uint64(2); id < 200; id++ {
		c.send(request(protocol.OpAck, id, nil))
		c.expect(id, nil)
	}
	storm.end()
	if f.wakes.Load() < 100 {
		t.Errorf("only %d wakes ran", f.wakes.Load())
	}
	fx.onLoop(func(*loop) { f.onWake = nil })
}

// wokenWire is a wire that wakes the loop during each write.
type wokenWire struct {
	wire
	loop *loop
}

func (w wokenWire) write([]byte) bool { w.loop.wakeUp(); return true }
func (wokenWire) buffered() int       { return 0 }

// Wakes that arrive while a run's output is written must not starve the sockets either. The chain of runs ends after
// one run with much output, and after a few in any case.
func TestWakesDuringWritesAreNotEndless(t *testing.T) {
	for _, c := range []struct{ output, most int }{{passBytes, 1}, {100, 1 + maxChained}} {
		fx := start(t, Options{}, &fake{})
		f := &fake{}
		var tasks []func()
		l := newLoop(fx.Server, func(task func()) { tasks = append(tasks, task) })
		l.handler = f
		p := &peer{loop: l}
		p.wire = wokenWire{loop: l}
		f.onWake = func() { p.SetOut(append(p.Room(c.output), make([]byte, c.output)...)) }
		l.wakeUp()
		for len(tasks) > 0 && f.wakes.Load() < 100 {
			task := tasks[0]
			tasks = tasks[1:]
			task()
		}
		if n := int(f.wakes.Load()); n != c.most {
			t.Errorf("%d runs with %d bytes each before the sockets, want %d", n, c.output, c.most)
		}
	}
}

// A deferred wake runs with the next traffic, without waiting for the ticker.
func TestAWakePutOffRunsWithTheNextTraffic(t *testing.T) {
	f := &fake{}
	again := false
	f.frame = func(netconn.Peer, protocol.Header, []byte) bool { return true }
	fx := start(t, Options{}, f)
	c := fx.greeted()
	fx.onLoop(func(l *loop) {
		// As runWake leaves it when another wake came during the run.
		l.wake.state.Store(wakeQueued)
		l.wake.deferred = true
		f.onWake = func() { again = true }
	})
	c.send(request(protocol.OpAck, 2, nil))
	c.expect(2, nil)
	fx.onLoop(func(l *loop) {
		if !again || l.wake.state.Load() != wakeIdle {
			t.Error("the wake did not run with the traffic")
		}
	})
}

// gnet's Execute writes 8 bytes to the loop's event descriptor, even after the engine has closed it. Wakes from several
// goroutines before, during and after the stop must never reach a file that reuses the descriptor number.
func TestAWakeAfterTheStopIsHarmless(t *testing.T) {
	f := &fake{}
	fx := start(t, Options{}, f)
	fx.greeted()
	storm := newStorm(f)
	defer storm.end()
	_ = fx.Close()
	dir := t.TempDir()
	content := []byte("MAGIC000 and the rest of a segment")
	for i := range 50 {
		file, err := os.Create(filepath.Join(dir, string(rune('a'+i))))
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = file.Close() }()
		_, _ = file.Write(content)
		_, _ = file.Seek(0, 0)
	}
	// Reset the state, so that this wake reaches execute.
	fx.allLoops()[0].wake.state.Store(wakeIdle)
	ran := f.wakes.Load()
	f.wake()
	storm.end()
	for i := range 50 {
		got, err := os.ReadFile(filepath.Join(dir, string(rune('a'+i))))
		if err != nil || string(got) != string(content) {
			t.Fatalf("file %d is %q, %v", i, got, err)
		}
	}
	if f.wakes.Load() != ran {
		t.Error("a wake ran after the stop")
	}
}

// OnShutdown runs before gnet closes anything. From then on, no task is queued in gnet.
func TestNothingIsExecutedOnceTheStopBegan(t *testing.T) {
	ofGnet(t)
	fx := start(t, Options{}, &fake{})
	fx.greeted()
	fx.engines[0].OnShutdown(gnet.Engine{})
	ran := make(chan struct{}, 1)
	fx.allLoops()[0].execute(func() { ran <- struct{}{} })
	_ = fx.Close()
	select {
	case <-ran:
		t.Error("it ran")
	default:
	}
}
