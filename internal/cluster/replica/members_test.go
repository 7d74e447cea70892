package replica

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/quorum"
	"github.com/leasemq/leasemq/mmaplog"
)

// fill makes the log span several segments and snapshots, in a topic of its own.
func (s *story) fill(kib int) {
	s.t.Helper()
	p := s.Producer(client.ProducerOptions{Create: true, Compression: client.CompressNone})
	s.createFiller()
	for range kib / 10 {
		_, err := p.Send(s.ctx, &client.Message{Topic: "filler", Body: make([]byte, 10<<10)})
		must(s.t, err)
		time.Sleep(30 * time.Millisecond)
	}
}

// createFiller creates the topic filler, with a group that keeps nothing, unless it exists.
func (s *story) createFiller() {
	s.t.Helper()
	if s.CreateTopicWith(s.ctx, "filler", client.TopicOptions{Queues: 8}) == nil {
		must(s.t, s.CreateGroupWith(s.ctx, "filler", client.GroupOptions{}))
		_, err := s.Subscribe(s.ctx, "filler", "filler", client.SubscribeOptions{Tags: []string{codec.UnsubscribedTag}})
		must(s.t, err)
	}
}

func (s *story) wantVoters(want string) {
	s.t.Helper()
	s.eventually("the voters are "+want, time.Minute, func() bool {
		got := ""
		if x := s.leader(); x != nil {
			for _, m := range x.replica.Status().Members {
				if got += m.Name; m.Learner {
					got += "?"
				}
			}
		}
		return got == want
	})
}

// leadWith moves the lead to a node. That node can serve before the old leader has closed its connections.
func (s *story) leadWith(x *node) {
	s.t.Helper()
	must(s.t, s.awaitLeader().replica.Transfer(s.ctx, x.name))
	s.eventually(x.name+" leads", 500*time.Millisecond, func() bool {
		return s.leader() == x && !slices.ContainsFunc(s.others(x), (*node).isServing)
	})
}

func (x *node) isServing() bool {
	_, server := x.serving()
	return server != nil
}

func TestEmptiedNodeDoesNotVoteUntilItHasTheData(t *testing.T) {
	t.Parallel()
	tell(t, nil, func(t *testing.T, s *story) {
		behind, emptied := s.others(s.first)[0], s.others(s.first)[1]
		behind.kill()
		s.send("confirmed")
		s.fill(400)
		s.first.kill()
		emptied.wipe()
		emptied.start()
		behind.start()
		if time.Sleep(time.Minute); s.leader() != nil {
			t.Fatal("two nodes without the confirmed message have elected a leader")
		}
		s.heal()
		s.wantEqualNodes()
		s.leadWith(emptied)
		s.first.kill()
		s.wantStored("confirmed")
	})
}

func TestDamagedNodeGetsANewCopy(t *testing.T) {
	t.Parallel()
	forgetsVotes := map[string]bool{"an old copy": true, "no Raft state": true}
	for name, damage := range map[string]func(x *node, old *disk){
		"an old copy": func(x *node, old *disk) { x.disk, x.told = old, state{} },
		"no log": func(x *node, _ *disk) {
			for path := range x.disk.Files() {
				if strings.HasSuffix(path, ".log") {
					x.disk.Remove(path)
				}
			}
		},
		"a hole in the log": func(x *node, _ *disk) {
			x.disk.Poke(mmaplog.SegmentPath(x.dir, 0), func(b []byte) { b[700]++ })
		},
		"no Raft state": func(x *node, _ *disk) {
			x.disk.Poke(filepath.Join(x.dir, quorum.StateFile), func(b []byte) { clear(b) })
		},
	} {
		t.Run(name, func(t *testing.T) {
			tell(t, nil, func(t *testing.T, s *story) {
				x := s.others(s.first)[0]
				x.kill()
				old, id := x.disk.Clone(), x.id
				x.start()
				s.send("confirmed")
				time.Sleep(5 * time.Second)
				x.kill()
				damage(x, old)
				x.id, x.damaged = 0, true
				x.start()
				x.id = 0
				s.wantEqualNodes()
				if hasNewID := x.replica.Identity().ID != id; hasNewID != forgetsVotes[name] {
					t.Errorf("it has a new ID: %t", hasNewID)
				}
				s.leadWith(x)
				s.wantStored("confirmed")
			})
		})
	}
}

func TestDamagedNodeKeepsItsDataWhileThereIsNoLeader(t *testing.T) {
	t.Parallel()
	tell(t, nil, func(t *testing.T, s *story) {
		damaged, down := s.others(s.first)[0], s.others(s.first)[1]
		s.send("confirmed")
		time.Sleep(5 * time.Second)
		damaged.kill()
		down.kill()
		segment := mmaplog.SegmentPath(damaged.dir, 0)
		damaged.disk.Poke(segment, func(b []byte) { b[700]++ })
		damaged.damaged = true
		damaged.start()
		time.Sleep(time.Minute)
		if !damaged.disk.Has(segment) || !damaged.replica.Status().Joining {
			t.Errorf("it has the status %+v, and its log: %t", damaged.replica.Status(), damaged.disk.Has(segment))
		}
	})
}

func TestNodeKnowsTheLeaderWhileItCopies(t *testing.T) {
	t.Parallel()
	tell(t, nil, func(t *testing.T, s *story) {
		s.fill(1000)
		x := s.others(s.first)[0]
		x.wipe()
		x.start()
		s.eventually("it copies", time.Minute, func() bool { return x.replica.Identity().Phase == phaseCopying })
		x.locked(func() {
			if x.leader != s.first.name {
				t.Errorf("it would relay its clients to %q", x.leader)
			}
		})
		if status := x.replica.Status(); status.Leader != s.first.name || status.CaughtUp {
			t.Errorf("its status is %+v", status)
		}
	})
}

func TestCopyIsContinuedAfterPowerFailures(t *testing.T) {
	t.Parallel()
	tell(t, nil, func(t *testing.T, s *story) {
		s.send("confirmed")
		s.fill(1500)
		x := s.others(s.first)[0]
		x.wipe()
		must(t, s.first.replica.Remove(s.ctx, x.name))
		// No attempt lasts long enough for the whole copy.
		for attempt := 0; ; attempt++ {
			x.start()
			x.disk.FreezeAt(50 + s.rnd.intN(20))
			s.eventually("it has joined or lost power", time.Minute, func() bool { return x.disk.Frozen() || s.isWhole() })
			if x.replica.Identity().Phase == "" {
				if attempt < 2 {
					t.Errorf("the copy took only %d attempts", attempt+1)
				}
				return
			}
			if s.losePower(x); attempt == 1 {
				s.leadWith(s.others(s.first)[1])
			} else if attempt > 50 {
				t.Fatal("the copy makes no progress")
			}
		}
	})
}

func TestSingleBrokerBecomesAClusterAndGrowsToFive(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := &story{ctx: t.Context()}
		var held []*client.Delivery
		var session *client.Session
		newCluster(t, 1, 3, func(c *cluster) {
			s.cluster = c
			x, o := c.nodes[1], c.options
			o.Dir, o.Internal.FS = x.dir, x.disk
			e, err := broker.Open(o)
			must(t, err)
			x.server, x.leader = brokertest.New(e), x.name
			s.Client, err = client.Dial(s.ctx, "cluster", client.Options{Dialer: c.connect, Logger: slog.New(slog.DiscardHandler)})
			must(t, err)
			t.Cleanup(func() { s.Close() })
			s.producer = s.Producer(client.ProducerOptions{Compression: client.CompressNone})
			must(t, s.CreateTopicWith(s.ctx, topic, client.TopicOptions{Queues: 1}))
			must(t, s.CreateGroupWith(s.ctx, "g", client.GroupOptions{Invisible: time.Hour}))
			s.send("single")
			s.fill(400)
			session = s.register(s.Client)
			held = s.pop(session)
			x.server.Close()
			x.locked(func() { x.server = nil })
			must(t, e.Close())
		})
		s.send("one voter")
		s.wantVoters("abc")
		s.nodes[1].kill()
		s.ack(session, held)
		s.heal()

		s.add()
		s.add()
		for _, x := range s.nodes[:3] {
			x.shutDown()
			x.start()
			s.send(x.name)
		}
		s.heal()
		s.wantVoters("abcde")
		s.wantEqualNodes()
		s.losePower(s.nodes[:2]...)
		s.wantStored("single", "one voter", "a", "b", "c")
	})
}

func TestRemovalsThatAreRefused(t *testing.T) {
	tell(t, nil, func(t *testing.T, s *story) {
		leader, one, two := s.first.replica, s.others(s.first)[0], s.others(s.first)[1]
		wantError(t, leader.Remove(s.ctx, "z"), "not a member")
		wantError(t, leader.Transfer(s.ctx, "z"), "not a member")
		wantError(t, leader.Remove(s.ctx, s.first.name), "transfer the lead")
		if err := one.replica.Remove(s.ctx, two.name); !errors.Is(err, ErrNotLeader) {
			t.Errorf("a follower answers %v", err)
		}
		one.kill()
		time.Sleep(time.Second)
		wantError(t, leader.Remove(s.ctx, two.name), "no majority")
		wantError(t, leader.Transfer(s.ctx, one.name), "unreachable")

		two.stalled.Store(true)
		ctx, cancel := context.WithTimeout(s.ctx, 200*time.Millisecond)
		defer cancel()
		wantError(t, leader.Remove(ctx, one.name), "not known to be committed")
		wantError(t, leader.Remove(s.ctx, two.name), "another change")
		two.wake()
		s.wantVoters(strings.ReplaceAll("abc", one.name, ""))

		term := leader.Status().Term
		one.mayFail.Store(true)
		one.start()
		wantError(t, <-one.done, "was removed")
		one.done = nil
		one.stop()
		if leader.Status().Term != term {
			t.Error("the removed node has caused an election")
		}
		two.mayFail.Store(true)
		must(t, leader.Remove(s.ctx, two.name))
		wantError(t, leader.Remove(s.ctx, s.first.name), "last voter")
		s.send("alone")
		one.wipe()
		two.wipe()
	})
}

func TestSurvivorOfALostMajorityFoundsANewCluster(t *testing.T) {
	tell(t, nil, func(t *testing.T, s *story) {
		behind, best := s.others(s.first)[0], s.others(s.first)[1]
		behind.kill()
		s.send("confirmed")
		_, err := Inspect(best.disk, best.dir)
		wantError(t, errors.Join(err, Force(best.disk, best.dir)), "locked")
		s.losePower(s.nodes...)
		older, err := Inspect(behind.disk, behind.dir)
		must(t, err)
		newer, err := Inspect(best.disk, best.dir)
		must(t, err)
		if newer.LastIndex <= older.LastIndex || newer.Node != best.name || !slices.Equal(newer.Voters, []string{"a", "b", "c"}) {
			t.Errorf("the directories have %+v and %+v", older, newer)
		}
		must(t, Force(best.disk, best.dir))
		best.id = 0
		s.first.wipe()
		behind.wipe()
		s.heal()
		s.wantStored("confirmed")
		s.wantVoters("abc")
	})
}

func TestDifferentStatesAreReported(t *testing.T) {
	t.Parallel()
	tell(t, func(c *cluster) { c.options.Internal.Verify = false }, func(t *testing.T, s *story) {
		diverged := func() (names string) {
			for _, m := range s.first.replica.Status().Members {
				if m.Diverged {
					names += m.Name
				}
			}
			return names
		}
		s.send("one")
		time.Sleep(5*time.Minute + 2*time.Second)
		n := s.first.replica.current.Load()
		check := n.store.StateCheck()
		if check.Position == 0 || diverged() != "" {
			t.Fatalf("the check is %+v, and nodes %q have diverged", check, diverged())
		}
		x := s.others(s.first)[0]
		if got := x.replica.current.Load().store.StateCheck(); got != check {
			t.Fatalf("a follower has the check %+v, and the leader %+v", got, check)
		}
		x.kill()
		check.Hash++
		must(t, n.inLoop(s.ctx, func() error {
			return n.handleNote(n.r.links[x.name], &note{Kind: noteReport, From: x.id, Report: &report{Check: check}})
		}))
		s.eventually(fmt.Sprint("node ", x.name, " has diverged"), time.Second, func() bool { return diverged() == x.name })
	})
}

// A node answers a message of an earlier term with an acknowledgement of index 0 in its own term. That answer can reach
// a sender that has been elected again.
func TestAnswerToAMessageOfAnEarlierTermMakesNoNodeStartOver(t *testing.T) {
	t.Parallel()
	short := func(c *cluster) { c.options.Retention.Age, c.options.Internal.Verify = time.Second, false }
	tell(t, short, func(t *testing.T, s *story) {
		x, next := s.others(s.first)[0], s.others(s.first)[1]
		s.fill(500)
		s.eventually("old log is deleted", time.Minute, func() bool { e, _ := next.serving(); return e.Log().First() > 128<<10 })
		s.net.isolate(x)
		s.send("one")
		s.leadWith(next)
		next.replica.current.Load().inbox <- received{from: next.replica.links[x.name], message: &pb.Message{
			Type: pb.MsgAppResp.Enum(), From: new(x.id), To: new(next.id), Term: new(next.replica.Status().Term),
		}}
		s.heal()
		time.Sleep(5 * time.Second)
		x.checkID()
	})
}

func TestLastVoterGoesOnAfterARemovalDuringARead(t *testing.T) {
	tell(t, nil, func(t *testing.T, s *story) {
		one, two := s.others(s.first)[0], s.others(s.first)[1]
		one.wipe()
		must(t, s.first.replica.Remove(s.ctx, one.name))
		s.send("one")
		two.mayFail.Store(true)
		s.first.stalled.Store(true)
		ctx, cancel := context.WithTimeout(s.ctx, 100*time.Millisecond)
		defer cancel()
		wantError(t, s.first.replica.Remove(ctx, two.name), "not known to be committed")
		two.wipe() // it has confirmed its removal, and will not answer the read
		n := s.first.replica.current.Load()
		n.Confirm(n.NextRound(), true)
		s.first.wake()
		s.wantVoters(s.first.name)

		s.first.stalled.Store(true)
		round := n.NextRound()
		n.Confirm(round, true)
		s.eventually("a heartbeat is confirmed without the disk", time.Second, func() bool { return n.Confirmed() >= round })
	})
}

func TestDamagedLearnerOfASingleVoterAsksForACopy(t *testing.T) {
	tell(t, nil, func(t *testing.T, s *story) {
		x := s.others(s.first)[0]
		s.send("confirmed")
		time.Sleep(5 * time.Second)
		must(t, x.replica.dir.update(func(st *state) {
			st.Members.Nodes = []member{{Name: s.first.name, ID: s.first.id}, {Name: x.name, ID: x.id, Learner: true}}
		}))
		x.kill()
		x.disk.Poke(mmaplog.SegmentPath(x.dir, 0), func(b []byte) { b[700]++ })
		x.damaged = true
		x.start()
		s.wantEqualNodes()
	})
}

// abandonCopy leaves a learner that has stopped during its copy, and waits until the leader has deleted the entry that
// added it.
func (s *story) abandonCopy() *node {
	s.fill(400)
	x := s.others(s.first)[0]
	x.wipe()
	must(s.t, s.first.replica.Remove(s.ctx, x.name))
	s.interruptCopy(x)
	s.overfill()
	return x
}

// interruptCopy starts a joining node, and kills it when it has begun to copy.
func (s *story) interruptCopy(x *node) {
	x.flush.Store(int64(100 * time.Millisecond))
	x.start()
	s.eventually("it copies", time.Minute, func() (copies bool) {
		x.locked(func() { copies = x.leader != "" })
		return copies
	})
	x.kill()
}

// overfill exceeds the hard limit, and waits until the leader has deleted all log that it had before.
func (s *story) overfill() {
	s.t.Helper()
	e, _ := s.first.serving()
	end := e.Log().Appended()
	s.fill(600)
	s.eventually("the leader has deleted old log", time.Minute, func() bool { return e.Log().First() > end })
}

func TestLearnerThatReturnsLateKeepsItsNewCopy(t *testing.T) {
	t.Parallel()
	small := func(c *cluster) { c.options.Retention.HardBytes, c.options.Internal.Verify = 256<<10, false }
	tell(t, small, func(t *testing.T, s *story) {
		x := s.abandonCopy()
		s.heal()
		s.wantEqualNodes()
		x.checkID()
	})
}

func TestLogIsNotKeptForeverForASecondAbandonedCopy(t *testing.T) {
	t.Parallel()
	small := func(c *cluster) { c.options.Retention.HardBytes, c.options.Internal.Verify = 256<<10, false }
	tell(t, small, func(t *testing.T, s *story) {
		s.interruptCopy(s.abandonCopy())
		s.overfill()
	})
}
