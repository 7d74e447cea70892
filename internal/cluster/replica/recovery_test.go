package replica

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/mmaplog"
)

// changeEnd lets change damage the records in the last segment of a stopped node that has any.
func (x *node) changeEnd(change func(records []byte)) {
	files := x.disk.Files()
	for _, path := range slices.Backward(slices.Sorted(maps.Keys(files))) {
		if used := len(bytes.TrimRight(files[path], "\x00")); strings.HasSuffix(path, ".log") && used > mmaplog.FirstPosition {
			x.damaged = true
			x.disk.Poke(path, func(b []byte) { change(b[mmaplog.FirstPosition:used]) })
			return
		}
	}
}

// flipNearEnd flips a bit so many bytes before the end of a stopped node's log.
func (x *node) flipNearEnd(back, bit int) {
	x.c.note("flip bit %d, %d bytes before the end of the log of %s", bit, back, x.name)
	x.changeEnd(func(b []byte) { b[max(len(b)-1-back, 0)] ^= 1 << bit })
}

// startWithFailedRead starts a node while its nth read fails, and starts it again if it exits. It reports whether the
// start had so many reads.
func (x *node) startWithFailedRead(n int) (reached bool) {
	x.failRead.Store(int64(n))
	x.mayFail.Store(true)
	defer x.mayFail.Store(false)
	before := strings.Count(x.c.logged(), "a read of")
	if x.tryStart() != nil {
		x.disk = x.disk.Kill()
	} else {
		for began := time.Now(); len(x.done) == 0 && x.replica.current.Load() == nil && time.Since(began) < 3*time.Second; {
			time.Sleep(10 * time.Millisecond)
		}
		if x.replica.current.Load() == nil {
			x.kill()
		}
	}
	x.failRead.Store(0)
	x.start()
	return strings.Count(x.c.logged(), "a read of") > before
}

func (s *story) wantNoLeader(why string) {
	s.t.Helper()
	if time.Sleep(30 * time.Second); s.leader() != nil {
		s.t.Fatalf("node %s was elected, although %s", s.leader().name, why)
	}
}

func (s *story) sendMany(count int) (bodies []string) {
	for i := range count {
		bodies = append(bodies, fmt.Sprint(i))
		s.send(bodies[i])
	}
	return bodies
}

func TestAbsentNodeNeverFillsTheDisk(t *testing.T) {
	t.Parallel()
	for name, limitBytes := range map[string]int64{"with a size limit": 256 << 10, "without one": 0} {
		small := func(c *cluster) {
			c.options.Retention.Age, c.options.Retention.Bytes = time.Second, limitBytes
			c.options.Watermark, c.options.Internal.Verify = 90, false
			for _, x := range c.nodes {
				x.disk.SetSpace(1200 << 10)
			}
		}
		t.Run(name, func(t *testing.T) {
			tell(t, small, func(t *testing.T, s *story) {
				s.createFiller()
				s.others(s.first)[0].kill()
				p := s.Producer(client.ProducerOptions{Create: true, Compression: client.CompressNone})
				for range 300 {
					_, err := p.Send(s.ctx, &client.Message{Topic: "filler", Body: make([]byte, 10<<10)})
					must(t, err)
					time.Sleep(500 * time.Millisecond)
				}
				time.Sleep(15 * time.Second)
				e, _ := s.awaitLeader().serving()
				if bytes := int64(e.Log().Stats().Segments) * s.options.SegmentBytes; limitBytes != 0 && bytes > limitBytes {
					t.Errorf("the log has %d bytes", bytes)
				}
			})
		})
	}
}

func TestPartitionIsNoLackOfSpace(t *testing.T) {
	tell(t, nil, func(t *testing.T, s *story) {
		n := s.first.replica.current.Load()
		s.net.isolate(s.first)
		for s.first.replica.current.Load() == n {
			if time.Sleep(10 * time.Millisecond); n.MajorityIsFull() {
				t.Fatal("the leader refuses sends for lack of space")
			}
		}
	})
}

func TestFlippedBitCostsNoConfirmedMessage(t *testing.T) {
	t.Parallel()
	for name, stop := range map[string]func(*story, *node){
		"after a kill":       func(_ *story, x *node) { x.kill() },
		"after a power loss": func(s *story, x *node) { s.losePower(x) },
		"after a shutdown":   func(_ *story, x *node) { x.shutDown() },
	} {
		// The bit lies in the last ENTRY record, or in the message before it.
		for _, back := range []int{0, 60, 130} {
			t.Run(fmt.Sprint(name, " ", back), func(t *testing.T) {
				tell(t, nil, func(t *testing.T, s *story) {
					a, b, c := s.first, s.others(s.first)[0], s.others(s.first)[1]
					c.kill()
					want := s.sendMany(50)
					a.kill()
					stop(s, b)
					b.flipNearEnd(back, 3)
					b.start()
					c.start()
					s.wantNoLeader("only a node that is down has all messages")
					a.start()
					s.wantStored(want...)
				})
			})
		}
	}
}

func TestZeroedSectorAfterAShutdownIsDamage(t *testing.T) {
	tell(t, nil, func(t *testing.T, s *story) {
		a, b, c := s.first, s.others(s.first)[0], s.others(s.first)[1]
		c.kill()
		s.net.cutOneWay(b, a) // b learns of no commit, and so takes no snapshot
		must(t, s.producer.SendAsync(s.ctx, &client.Message{Topic: topic, Body: bytes.Repeat([]byte("x"), 2000)}, func(client.SendResult, error) {}))
		time.Sleep(100 * time.Millisecond)
		b.shutDown()
		a.kill()
		b.changeEnd(func(records []byte) { clear(records[len(records)-1500:]) })
		s.healOnly(b, c)
		s.wantNoLeader("one of the two has lost flushed records")
	})
}

func TestNodesThatAreAllInDoubtElectTheNewest(t *testing.T) {
	tell(t, nil, func(t *testing.T, s *story) {
		want := s.sendMany(5)
		time.Sleep(3 * time.Second)
		for _, x := range s.nodes {
			x.kill()
		}
		for _, x := range s.nodes {
			x.flipNearEnd(0, 0)
		}
		s.heal()
		s.wantStored(want...)
		if n := strings.Count(s.logged(), "the end of the log is damaged"); n != 3 {
			t.Errorf("%d nodes were in doubt", n)
		}
		if strings.Contains(s.logged(), "as is normal after a crash") {
			t.Error("a node has called its damage normal")
		}
	})
}

func TestAnyMajorityRecoversFromTornWrites(t *testing.T) {
	tell(t, func(c *cluster) { c.options.Internal.Verify = false }, func(t *testing.T, s *story) {
		for round := 0; strings.Count(s.logged(), "truncated a torn tail") < 5; round++ {
			if round == 100 {
				t.Fatal("power losses tear no writes")
			}
			s.wantEqualNodes()
			for _, x := range s.nodes {
				x.leastFlush.Store(int64(100 * time.Millisecond))
			}
			m := &client.Message{Topic: topic, Body: bytes.Repeat([]byte("x"), 20<<10)}
			must(t, s.producer.SendAsync(s.ctx, m, func(client.SendResult, error) {}))
			time.Sleep(50 * time.Millisecond)
			s.losePower(s.nodes...)
			s.healOnly(s.others(s.nodes[round%3])...)
			s.awaitLeader()
			s.heal()
		}
	})
}

func TestNodeThatIsOnlyBehindKeepsItsVote(t *testing.T) {
	t.Parallel()
	for name, leaderDies := range map[string]bool{"with a leader": false, "and restores the majority": true} {
		small := func(c *cluster) { c.options.Retention.HardBytes, c.options.Internal.Verify = 256<<10, false }
		t.Run(name, func(t *testing.T) {
			tell(t, small, func(t *testing.T, s *story) {
				behind, other := s.others(s.first)[0], s.others(s.first)[1]
				behind.kill()
				s.fill(1000)
				s.eventually("both nodes have deleted old log", 15*time.Minute, func() bool {
					first, _ := s.first.serving()
					second, _ := other.serving()
					return min(first.Log().First(), second.Log().First()) > 128<<10
				})
				s.send("confirmed")
				if leaderDies {
					s.first.kill()
				}
				behind.start()
				s.eventually("it is ready", time.Minute, behind.isReady)
				behind.checkID()
				s.leadWith(behind)
				s.wantStored("confirmed")
			})
		})
	}
}

func TestInterruptedCopyKeepsNoIncompleteSegment(t *testing.T) {
	tell(t, func(c *cluster) { c.options.Internal.Verify, c.options.SnapshotBytes = false, 64<<20 }, func(t *testing.T, s *story) {
		x := s.others(s.first)[0]
		s.fill(200)
		x.wipe()
		must(t, s.first.replica.Remove(s.ctx, x.name))
		x.start()
		// The first attempt fails in its last step, and the log grows before the second.
		r, disk := x.replica, x.disk
		var failed atomic.Bool
		disk.SetFault(func(op, name string) error {
			if op == "write" && strings.HasPrefix(name, "state") && disk.Has(mmaplog.SegmentPath(x.dir, 0)) && !failed.Swap(true) {
				return syscall.EIO
			}
			return nil
		})
		for range 10 {
			s.fill(100)
		}
		if n := strings.Count(s.logged(), "the copy was interrupted"); n != 1 || r.Identity().Phase != "" {
			t.Errorf("the copy was interrupted %d times, and the node's phase is %q", n, r.Identity().Phase)
		}
	})
}

// A node can be elected right after its copy, and must then not deliver delayed messages early.
func TestCopyTellsTheClustersTime(t *testing.T) {
	t.Parallel()
	small := func(c *cluster) { c.options.Retention.HardBytes, c.options.Internal.Verify = 256<<10, false }
	tell(t, small, func(t *testing.T, s *story) {
		x := s.others(s.first)[0]
		x.kill()
		s.overfill()
		x.skew = time.Hour
		x.start()
		for _, copies := range []bool{true, false} { // the check must precede the next append
			for began := time.Now(); (x.replica.Identity().Phase != "") != copies; time.Sleep(100 * time.Microsecond) {
				if time.Since(began) > 10*time.Second {
					t.Fatal("the node does not catch up with a copy")
				}
			}
		}
		if bound := x.replica.dir.load().WallAheadMs; bound == nil || *bound < time.Hour.Milliseconds() {
			t.Error("the node does not know that its wall clock is an hour ahead")
		}
	})
}

// The last entry of a log names a commit index that may precede the record that allowed the last deletion.
func TestCopyFromARestartedNodeHasTheLogThatItsStateNeeds(t *testing.T) {
	t.Parallel()
	small := func(c *cluster) { c.options.Retention.HardBytes, c.options.Internal.Verify = 256<<10, false }
	tell(t, small, func(t *testing.T, s *story) {
		behind, other := s.others(s.first)[0], s.others(s.first)[1]
		behind.kill()
		s.overfill()
		e, _ := s.first.serving()
		first := e.Log().First()
		s.first.disk.SetFault(func(op, name string) error {
			if op == "syncdir" && e.Log().First() > first {
				s.first.disk.Freeze()
			}
			return nil
		})
		for range 10 {
			must(t, s.producer.SendAsync(s.ctx, &client.Message{Topic: "filler", Body: make([]byte, 10<<10)}, func(client.SendResult, error) {}))
		}
		s.eventually("the leader has deleted one more segment", time.Minute, s.first.disk.Frozen)
		s.first.kill()
		other.kill()
		s.healOnly(s.first, behind)
		s.eventually("it is ready", time.Minute, behind.isReady)
	})
}

func TestPowerFailsAtEachStepOfCatchingUp(t *testing.T) {
	t.Parallel()
	small := func(c *cluster) { c.options.Retention.HardBytes, c.options.Internal.Verify = 256<<10, false }
	tell(t, small, func(t *testing.T, s *story) {
		x := s.others(s.first)[0]
		s.fill(100)
		x.kill()
		s.overfill()
		s.send("confirmed")
		behind, told := x.disk.Clone(), x.told
		for step, reached := 1, true; reached; step++ {
			// The node confirms nothing in these attempts, so it may go back to its old disk.
			x.disk, x.told = behind.Clone(), told
			x.start()
			x.disk.FreezeAt(step)
			copied := false
			for began := time.Now(); !x.disk.Frozen() && !(copied && x.replica.Identity().Phase == ""); time.Sleep(time.Millisecond) {
				if copied = copied || x.replica.Identity().Phase != ""; time.Since(began) > time.Minute {
					t.Fatalf("the node does not catch up before step %d", step)
				}
			}
			if reached = x.disk.Frozen(); !reached && step < 20 {
				t.Errorf("catching up took only %d steps", step)
			}
			s.losePower(x)
			s.net.isolate(x)
			x.start()
			s.eventually("it has opened its log or continues its copy", time.Minute, func() bool {
				return x.replica.current.Load() != nil || x.replica.Identity().Phase != ""
			})
			if x.replica.Identity().Phase != "" {
				s.net.heal()
				s.eventually("the copy is complete", time.Minute, func() bool { return x.replica.Identity().Phase == "" })
				s.net.isolate(x)
				s.eventually("it has opened its copy", time.Minute, func() bool { return x.replica.current.Load() != nil })
			}
			x.kill()
			s.net.heal()
		}
		s.heal()
		s.wantEqualNodes()
		s.leadWith(x)
		s.wantStored("confirmed")
	})
}

func TestFailedReadAtAStartChangesNothing(t *testing.T) {
	t.Parallel()
	// The log repeats a read after a medium error, so only the other error reaches its callers.
	for _, errno := range []syscall.Errno{syscall.EIO, syscall.ETIMEDOUT} {
		t.Run(errno.Error(), func(t *testing.T) { failEachReadOfAStart(t, errno) })
	}
}

func failEachReadOfAStart(t *testing.T, errno syscall.Errno) {
	tell(t, func(c *cluster) { c.options.Retention.Age, c.options.Internal.Verify = time.Second, false }, func(t *testing.T, s *story) {
		s.overfill()
		s.send("confirmed")
		// The end of this log is never committed.
		x := s.first
		s.sendAlone(1, 100)
		x.kill()
		s.awaitSuccessor(x)
		x.readError.Store(int64(errno))
		before := x.disk.Clone()
		var commit uint64
		for read, reached := 0, true; reached; read++ {
			x.disk = before.Clone()
			if reached = x.startWithFailedRead(read) || read == 0; !reached && read < 10 {
				t.Errorf("a start has only %d reads", read)
			}
			s.eventually("it has opened its log", time.Minute, func() bool { return x.replica.current.Load() != nil })
			if stable := x.replica.current.Load().Stable(); read == 0 {
				commit = stable
			} else if stable > commit {
				t.Errorf("after read %d has failed, the node takes position %d for committed instead of %d", read, stable, commit)
			}
			if x.kill(); t.Failed() {
				t.FailNow()
			}
		}
		s.heal()
		s.wantStored("confirmed")
	})
}

func TestLogThatAppearsLateCostsNoMajority(t *testing.T) {
	t.Parallel()
	tell(t, nil, func(t *testing.T, s *story) {
		s.send("confirmed")
		s.losePower(s.nodes...)
		volumes := map[*node]map[string][]byte{}
		for _, x := range s.nodes[:2] {
			volumes[x], x.damaged = map[string][]byte{}, true
			for path, b := range x.disk.Files() {
				if strings.HasSuffix(path, ".log") {
					volumes[x][path] = b
					must(t, x.disk.Remove(path))
				}
			}
		}
		s.heal()
		s.wantNoLeader("two nodes have no log")
		for x, files := range volumes {
			for path, b := range files {
				x.disk.Put(path, b)
			}
		}
		s.wantStored("confirmed")
	})
}

func TestNodeWhoseCommittedEntryTheClusterHasLostExits(t *testing.T) {
	tell(t, nil, func(t *testing.T, s *story) {
		a, b, c := s.first, s.others(s.first)[0], s.others(s.first)[1]
		c.kill()
		b.kill()
		old, told := b.disk.Clone(), b.told
		b.start()
		s.sendMany(20)
		a.kill()
		b.kill()
		b.disk, b.told = old, told
		s.healOnly(b, c)
		s.awaitLeader()
		files := a.disk.Clone().Files()
		a.mayFail.Store(true)
		a.start()
		s.eventually("it has exited", time.Minute, func() bool { return len(a.done) > 0 })
		wantError(t, <-a.done, "may have the only copy")
		a.done = nil
		a.stop()
		if segment := mmaplog.SegmentPath(a.dir, 0); !bytes.Equal(a.disk.Files()[segment], files[segment]) {
			t.Error("it has changed its log")
		}
		a.wipe()
	})
}

func TestSlowDisksElectALeaderThatStays(t *testing.T) {
	t.Parallel()
	for _, flush := range []time.Duration{600 * time.Millisecond, time.Second} {
		slow := func(c *cluster) {
			for _, x := range c.nodes {
				x.leastFlush.Store(int64(flush))
			}
		}
		t.Run(flush.String(), func(t *testing.T) {
			tell(t, slow, func(t *testing.T, s *story) {
				s.first.kill()
				leader := s.awaitSuccessor(s.first)
				s.send("first")
				terms := s.terms.Load()
				s.sendMany(30)
				if s.leader() != leader || s.terms.Load() != terms {
					t.Errorf("the lead has changed %d more times", s.terms.Load()-terms)
				}
			})
		})
	}
}

func TestNodeIsReadyOnlyWhenItHasCaughtUp(t *testing.T) {
	tell(t, func(c *cluster) { c.options.Internal.Verify = false }, func(t *testing.T, s *story) {
		x := s.others(s.first)[0]
		x.kill()
		s.fill(200)
		x.leastFlush.Store(int64(300 * time.Millisecond))
		x.start()
		s.eventually("it is ready", time.Minute, x.isReady)
	})
}

func TestNoNodeIsReadyWhileLargeFramesAreLost(t *testing.T) {
	tell(t, nil, func(t *testing.T, s *story) {
		s.wantEqualNodes()
		s.net.loseLargeFrames()
		result := make(chan error, 1)
		must(t, s.producer.SendAsync(s.ctx, &client.Message{Topic: topic, Body: make([]byte, 5000)}, func(_ client.SendResult, err error) {
			result <- err
		}))
		time.Sleep(7 * time.Second)
		if s.first.isReady() || !strings.Contains(s.logged(), "drops large packets") {
			t.Error("a leader that commits nothing is ready, or has not logged that")
		}
		s.net.heal()
		if err := <-result; err != nil && !errors.Is(err, client.ErrOutcomeUnknown) {
			t.Error(err)
		}
	})
}
