package replica

import (
	"cmp"
	"context"
	"io/fs"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/mmaplog"
)

// sickDisk is a node's disk, whose log files cannot be read while the node's readsHang or readsFail is set.
type sickDisk struct {
	*disk
	x *node
}

func (d sickDisk) OpenFile(name string, flag int, perm fs.FileMode) (mmaplog.File, error) {
	f, err := d.disk.OpenFile(name, flag, perm)
	if err != nil || !strings.HasSuffix(name, ".log") {
		return f, err
	}
	return sickFile{f, d.x}, nil
}

type sickFile struct {
	mmaplog.File
	x *node
}

func (f sickFile) ReadAt(b []byte, off int64) (int, error) {
	for f.x.readsHang.Load() {
		time.Sleep(100 * time.Millisecond)
	}
	if f.x.readsAreSlow.Load() {
		time.Sleep(400 * time.Millisecond)
	}
	if nth := f.x.failsEveryNthRead.Load(); f.x.readsFail.Load() || nth > 0 && f.x.reads.Add(1)%nth == 0 {
		return 0, f.x.failedRead()
	}
	return f.File.ReadAt(b, off)
}

func (f sickFile) ReadNoWait(b []byte, off int64) (int, error) {
	if f.x.readsHang.Load() || f.x.readsFail.Load() || f.x.readsAreSlow.Load() || f.x.failsEveryNthRead.Load() > 0 {
		return 0, mmaplog.ErrWouldBlock
	}
	return f.File.ReadNoWait(b, off)
}

// readErrors are the errors with which the simulation fails reads.
var readErrors = []syscall.Errno{syscall.EIO, syscall.ETIMEDOUT, syscall.ESTALE, syscall.ENOTCONN, errRemoteIO, syscall.ENOMEM}

// errRemoteIO is EREMOTEIO, which only Linux has.
const errRemoteIO = syscall.Errno(121)

// failedRead returns the error of the node's failing reads.
func (x *node) failedRead() error { return cmp.Or(syscall.Errno(x.readError.Load()), syscall.EIO) }

// readIndex reads from the node's queue index, unless its indexHangs or indexFails is set.
func (x *node) readIndex(f *os.File, b []byte, off int64) (int, error) {
	for x.indexHangs.Load() {
		time.Sleep(100 * time.Millisecond)
	}
	if x.indexFails.Load() {
		return 0, x.failedRead()
	}
	return f.ReadAt(b, off)
}

// sicknesses are the faults with which a node still sends its heartbeats.
var sicknesses = []struct {
	name  string
	begin func(*node)
}{
	{"reads hang", func(x *node) { x.readsHang.Store(true) }},
	{"reads fail", func(x *node) { x.mayFail.Store(true); x.readsFail.Store(true) }}, // it exits if it reopens its log
	{"large frames are lost", func(x *node) { x.losesLargeFrames.Store(true) }},
}

// cure ends a node's sickness, and starts it again if it has exited.
func (x *node) cure() {
	if x.readsFail.Load() {
		x.kill()
		x.mayFail.Store(false)
	}
	x.readsFail.Store(false)
	x.wake()
	x.start()
}

// sendLarge sends messages that need large packets, until stop is called.
func (c *cluster) sendLarge() (confirmed *atomic.Int64, stop func()) {
	ctx, cancel := context.WithCancel(c.t.Context())
	p := c.dial(c.connect).Producer(client.ProducerOptions{Create: true, Compression: client.CompressNone})
	confirmed = new(atomic.Int64)
	var sending sync.WaitGroup
	sending.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(500 * time.Millisecond) {
			if _, err := p.Send(ctx, &client.Message{Topic: "large", Body: make([]byte, largeFrameBytes)}); err == nil {
				confirmed.Add(1)
			}
		}
	})
	return confirmed, func() { cancel(); sending.Wait() }
}

// sickenLeader gives the leader of a whole cluster one of the sicknesses. Another node must serve within ten seconds.
func (c *cluster) sickenLeader(kind int) {
	for _, x := range c.nodes {
		x.replica.health.suspicion.Store(nil) // earlier faults say nothing about this one
	}
	time.Sleep(healthyAfter)
	old := c.awaitLeader()
	c.note("on %s, %s", old.name, sicknesses[kind].name)
	sicknesses[kind].begin(old)
	defer old.cure()
	confirmed, stop := c.sendLarge()
	defer stop()
	began := time.Now()
	c.eventually("a sick leader has given way", 10*time.Second, func() bool { x := c.leader(); return x != nil && x != old })
	before := confirmed.Load()
	c.eventually("its successor serves", 10*time.Second-time.Since(began), func() bool { return confirmed.Load() > before })
}

func TestSickLeaderGivesWay(t *testing.T) {
	t.Parallel()
	for kind, sickness := range sicknesses {
		t.Run(sickness.name, func(t *testing.T) {
			tell(t, nil, func(t *testing.T, s *story) {
				s.wantEqualNodes()
				s.sickenLeader(kind)
				if terms := s.terms.Load(); terms != 2 {
					t.Errorf("the cluster has had %d leaders", terms)
				}
			})
		})
	}
}

// sendOverSlowLinks sends a message that needs 40 s on each link.
func (s *story) sendOverSlowLinks(breakAfterBytes int) (confirmed chan error) {
	const bytesPerSecond = 1000
	time.Sleep(2 * healthyAfter)
	s.net.throttle(bytesPerSecond, breakAfterBytes)
	confirmed = make(chan error, 1)
	go func() {
		ctx, cancel := context.WithTimeout(s.ctx, 50*time.Second)
		defer cancel()
		_, err := s.producer.Send(ctx, &client.Message{Topic: topic, Body: make([]byte, 40*bytesPerSecond)})
		confirmed <- err
	}()
	return confirmed
}

func TestLeaderWhoseBytesKeepArrivingStays(t *testing.T) {
	t.Parallel()
	tell(t, nil, func(t *testing.T, s *story) {
		if err := <-s.sendOverSlowLinks(0); err != nil || s.terms.Load() != 1 {
			t.Errorf("the cluster has had %d leaders, and the send has ended with %v", s.terms.Load(), err)
		}
		if queued := len(s.first.replica.links[s.others(s.first)[0].name].lanes[Entries]); queued > messagesInFlight {
			t.Errorf("%d messages have piled up behind the entry", queued)
		}
	})
}

func TestLeaderStaysIfItsConnectionsBreakOnceWithinAnEntry(t *testing.T) {
	t.Parallel()
	tell(t, nil, func(t *testing.T, s *story) {
		confirmed := s.sendOverSlowLinks(6000)
		time.Sleep(8 * time.Second)
		s.net.throttle(1000, 0)
		if err := <-confirmed; err != nil || s.terms.Load() != 1 {
			t.Errorf("the cluster has had %d leaders, and the send has ended with %v", s.terms.Load(), err)
		}
	})
}

func TestLeaderWhoseLinksCrawlGivesWay(t *testing.T) {
	t.Parallel()
	tell(t, nil, func(t *testing.T, s *story) {
		confirmed := s.sendOverSlowLinks(0)
		s.net.throttle(100, 0)
		s.eventually("the leader has given way", 10*time.Second, func() bool { return strings.Contains(s.logged(), "gives up the lead") })
		s.heal()
		<-confirmed
	})
}

func TestLeaderWhoseConnectionsBreakWithinAnEntryGivesWay(t *testing.T) {
	t.Parallel()
	tell(t, nil, func(t *testing.T, s *story) {
		confirmed := s.sendOverSlowLinks(2000)
		s.eventually("the leader has given way", 10*time.Second, func() bool { return strings.Contains(s.logged(), "gives up the lead") })
		s.heal()
		<-confirmed
	})
}

func TestLeadDoesNotCircleAmongSickNodes(t *testing.T) {
	t.Parallel()
	for _, sickness := range sicknesses {
		t.Run(sickness.name, func(t *testing.T) {
			tell(t, nil, func(t *testing.T, s *story) {
				time.Sleep(2 * healthyAfter)
				for _, x := range s.nodes {
					sickness.begin(x)
					defer x.cure()
				}
				_, stop := s.sendLarge()
				defer stop()
				time.Sleep(45 * time.Second)
				if x := s.leader(); s.terms.Load() > 2 || x == nil || x.isReady() {
					t.Errorf("the cluster has had %d leaders, and now has none or a ready one", s.terms.Load())
				}
			})
		})
	}
}

// A follower serves no pops, so it cannot tell that its index is as unreadable as the leader's.
func TestLeadDoesNotCircleAmongNodesThatCannotReadTheirIndex(t *testing.T) {
	t.Parallel()
	tell(t, nil, func(t *testing.T, s *story) {
		s.forgetIndexes()
		before := s.terms.Load()
		for _, x := range s.nodes {
			x.indexHangs.Store(true)
			defer x.wake()
		}
		_, stop := s.sendLarge()
		defer stop()
		_, stopWorkers := s.work("g", 1)
		defer stopWorkers()
		for range 45 {
			time.Sleep(time.Second)
			for _, x := range s.nodes { // the read returns at last, and lets a former leader reopen its engine
				x.indexHangs.Store(x.replica.current.Load() != nil)
			}
		}
		if changes := s.terms.Load() - before; changes > 2 {
			t.Errorf("the lead has moved %d times", changes)
		}
	})
}

func TestLeaderThatCannotReadItsIndexGivesWay(t *testing.T) {
	t.Parallel()
	for name, fault := range map[string]func(*node) *atomic.Bool{
		"reads hang": func(x *node) *atomic.Bool { return &x.indexHangs },
		"reads fail": func(x *node) *atomic.Bool { return &x.indexFails },
	} {
		t.Run(name, func(t *testing.T) {
			tell(t, nil, func(t *testing.T, s *story) {
				s.sendBacklog()
				sick := s.others(s.first)[0]
				sick.shutDown() // so that the index is not in memory
				sick.start()
				s.eventually("the node has caught up", time.Minute, s.isWhole)
				s.leadWith(sick)
				time.Sleep(2 * healthyAfter)
				session := s.register(s.Client)
				fault(sick).Store(true)
				ctx, cancel := context.WithTimeout(s.ctx, time.Second)
				defer cancel()
				_, _ = session.Pop(ctx, client.PopOptions{Topic: topic, Max: 1, Await: time.Second})
				s.eventually("the leader has given way", 9*time.Second, func() bool { x := s.leader(); return x != nil && x != sick })
				if len(s.pop(session)) == 0 {
					t.Error("the next leader delivers nothing")
				}
			})
		})
	}
}

// work runs idle workers until stop is called. The channel gets the attempt numbers of their first jobs.
func (s *story) work(group string, workers int) (attempts chan int, stop func()) {
	attempts = make(chan int, 8)
	var working sync.WaitGroup
	ctx, cancel := context.WithCancel(s.ctx)
	for range workers {
		working.Go(func() {
			_ = s.Consumer(group, topic, client.ConsumerOptions{Workers: 1}).Run(ctx, func(_ context.Context, d *client.Delivery) error {
				select {
				case attempts <- int(d.Attempt):
				default:
				}
				return nil
			})
		})
	}
	return attempts, func() { cancel(); working.Wait() }
}

func TestSickReadsCostNoJob(t *testing.T) {
	t.Parallel()
	hang := func(x *node) *atomic.Bool { return &x.readsHang }
	fail := func(x *node) *atomic.Bool { return &x.readsFail }
	wantAttempt := func(s *story, got, want int) {
		if got != want {
			s.t.Errorf("the job has run as attempt %d, want %d", got, want)
		}
	}
	for name, check := range map[string]func(*story){
		"reads hang":                func(s *story) { wantAttempt(s, s.runJobAfter(hang, false), 1) },
		"reads of checkpoints hang": func(s *story) { wantAttempt(s, s.runJobAfter(hang, true), 2) },
		"reads fail":                func(s *story) { s.runJobAfter(fail, false) }, // each withdrawn lease has a number
	} {
		t.Run(name+" in a cluster", func(t *testing.T) {
			tell(t, nil, func(_ *testing.T, s *story) { check(s) })
		})
		t.Run(name+" on a single broker", func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := &story{ctx: t.Context(), cluster: newCluster(t, 1, 0, nil)}
				s.runAlone(s.add(), func() { check(s) })
			})
		})
	}
}

func TestManySlowReadsExpireNoLease(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := &story{ctx: t.Context(), cluster: newCluster(t, 1, 0, nil)}
		x := s.add()
		s.runAlone(x, func() {
			const jobs = 15
			must(t, s.CreateGroupWith(s.ctx, "short", client.GroupOptions{Invisible: 4 * time.Second, MaxExpiries: 1}))
			for range jobs {
				s.send("job")
				s.fill(10) // each job needs a read of its own
			}
			s.fill(600)
			session, err := s.Register(s.ctx, "short", client.RegisterOptions{})
			must(t, err)
			x.readsAreSlow.Store(true)
			deliveries := s.pop(session)
			x.readsAreSlow.Store(false)
			if len(deliveries) != jobs {
				t.Fatalf("the pop has %d jobs, want %d", len(deliveries), jobs)
			}
			backlog, err := s.Backlog(s.ctx, client.BacklogFilter{Group: "short"})
			must(t, err)
			if backlog[0].Leased != jobs {
				t.Errorf("when the answer arrives, %d of its %d jobs are still leased", backlog[0].Leased, jobs)
			}
		})
	})
}

// runJobAfter gives all nodes a fault for 28 s, while workers ask for a job with a lease of 2 s. The job must run
// afterwards.
func (s *story) runJobAfter(fault func(*node) *atomic.Bool, hasCheckpoint bool) (attempt int) {
	must(s.t, s.CreateGroupWith(s.ctx, "short", client.GroupOptions{Invisible: 2 * time.Second, MaxExpiries: 5}))
	s.send("job")
	if hasCheckpoint {
		session, err := s.Register(s.ctx, "short", client.RegisterOptions{})
		must(s.t, err)
		must(s.t, s.pop(session)[0].SaveCheckpoint(s.ctx, []byte("half")))
		must(s.t, session.Close(s.ctx))
	}
	s.fill(600)
	for _, x := range s.nodes {
		fault(x).Store(true)
	}
	attempts, stop := s.work("short", 8)
	defer stop()
	time.Sleep(28 * time.Second)
	for _, x := range s.nodes {
		fault(x).Store(false)
	}
	s.eventually("the job has run", 5*time.Second, func() bool { return len(attempts) > 0 })
	return <-attempts
}

func TestWaitOutlastsALeaderWhoseReadsFail(t *testing.T) {
	t.Parallel()
	tell(t, nil, func(t *testing.T, s *story) {
		s.send("job")
		session := s.register(s.Client)
		d := s.pop(session)[0]
		must(t, d.SetResult([]byte("result")))
		s.ack(session, []*client.Delivery{d})
		s.fill(600)
		time.Sleep(healthyAfter)
		s.first.mayFail.Store(true)
		s.first.readsFail.Store(true)
		defer s.first.cure()
		if end, err := s.Wait(s.ctx, client.JobRef{ID: d.ID}); err != nil || string(end.Result) != "result" {
			t.Errorf("the wait ends with %+v, %v", end, err)
		}
	})
}
