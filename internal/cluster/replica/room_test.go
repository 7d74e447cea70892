package replica

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/mmaplog"
)

// fillUp lets another program take nearly all free space of a node's disk.
func (x *node) fillUp() {
	x.c.note("the disk of %s is full", x.name)
	free, total, _ := x.disk.Space("")
	x.disk.SetSpace(total - free + 20<<10)
}

func withWatermark(retentionBytes int64) func(*cluster) {
	return func(c *cluster) { c.options.Watermark, c.options.Retention.Bytes = 90, retentionBytes }
}

// sendBacklog sends messages whose single pops and acks need several segments.
func (s *story) sendBacklog() (count int) {
	batch := make([]*client.Message, 20)
	for ; count < 400; count += len(batch) {
		for i := range batch {
			batch[i] = &client.Message{Body: make([]byte, 1<<10)}
		}
		_, err := s.producer.SendBatch(s.ctx, topic, batch)
		must(s.t, err)
	}
	time.Sleep(2 * time.Second)
	return count
}

// popOne pops at most one message. The broker must answer.
func (s *story) popOne(session *client.Session) (deliveries []*client.Delivery, refused bool) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.ctx, 5*time.Second)
	defer cancel()
	batch, err := session.Pop(ctx, client.PopOptions{Topic: topic, Max: 1})
	if errors.Is(err, client.ErrStoreFull) {
		return nil, true
	}
	must(s.t, err)
	return batch.Deliveries, false
}

// drain pops and acks a number of messages one at a time, and repeats the pops that are refused.
func (s *story) drain(count int) {
	s.t.Helper()
	session := s.register(s.Client)
	s.eventually("the backlog is drained", 2*time.Minute, func() bool {
		got, _ := s.popOne(session)
		if count -= len(got); len(got) > 0 {
			s.ack(session, got)
		}
		return count == 0
	})
}

func (s *story) awaitSendsAreAccepted() {
	s.t.Helper()
	s.eventually("a send is accepted", time.Minute, func() bool {
		_, err := s.producer.Send(s.ctx, &client.Message{Topic: topic})
		return err == nil
	})
}

func TestClusterDrainsWhenItsFollowersAreFull(t *testing.T) {
	t.Parallel()
	tell(t, withWatermark(1<<30), func(t *testing.T, s *story) {
		count := s.sendBacklog()
		for _, x := range s.others(s.first) {
			x.fillUp()
		}
		s.drain(count)
		s.awaitSendsAreAccepted()
	})
}

func TestAcksAndPurgeSucceedWhenGrantsHaveFilledTheFollowers(t *testing.T) {
	t.Parallel()
	tell(t, withWatermark(0), func(t *testing.T, s *story) {
		s.sendBacklog()
		session := s.register(s.Client)
		held := s.pop(session)
		for _, x := range s.others(s.first) {
			x.fillUp()
		}
		for got, refused := s.popOne(session); !refused; got, refused = s.popOne(session) {
			s.ack(session, got)
		}
		for _, d := range held {
			s.ack(session, []*client.Delivery{d})
		}
		time.Sleep(3 * time.Minute) // records of the clock would fill the rest
		for _, x := range s.nodes {
			if problem := x.replica.Status().Problem; problem != "" {
				t.Errorf("%s is not ready: %s", x.name, problem)
			}
		}
		must(t, admin.PurgeTopic(s.ctx, s.Client, topic))
		s.awaitSendsAreAccepted()
		if s.leader() != s.first || s.terms.Load() != 1 {
			t.Error("the leader has changed")
		}
	})
}

func TestSendsDoNotOutrunFollowersThatBecomeFull(t *testing.T) {
	tell(t, withWatermark(0), func(t *testing.T, s *story) {
		s.send("first")
		session := s.register(s.Client)
		held := s.pop(session)
		time.Sleep(time.Second) // both followers fill their reserves, or one could fall behind as a minority
		for _, x := range s.others(s.first) {
			x.fillUp()
		}
		results := make(chan error)
		for range 30 { // together they exceed the allocated segments
			go func() {
				ctx, cancel := context.WithTimeout(s.ctx, time.Minute)
				defer cancel()
				_, err := s.producer.Send(ctx, &client.Message{Topic: topic, Body: make([]byte, 8<<10)})
				results <- err
			}()
		}
		for range 30 {
			if err := <-results; err != nil && !errors.Is(err, client.ErrStoreFull) {
				t.Errorf("a send has the result %v", err)
			}
		}
		s.ack(session, held)
	})
}

func TestFullFollowerFreesItself(t *testing.T) {
	t.Parallel()
	for name, retentionBytes := range map[string]int64{"after its backlog was acked": 1 << 30, "after a purge": 0} {
		t.Run(name, func(t *testing.T) {
			tell(t, withWatermark(retentionBytes), func(t *testing.T, s *story) {
				count, x := s.sendBacklog(), s.others(s.first)[0]
				x.fillUp()
				if count += s.sendBacklog(); retentionBytes > 0 {
					s.drain(count)
				} else {
					must(t, admin.PurgeTopic(s.ctx, s.Client, topic))
				}
				s.wantEqualNodes()
				s.first.kill()
				s.awaitSendsAreAccepted()
			})
		})
	}
}

// The leader's reports share a connection with the entries for which the follower has no room.
func TestFullFollowerWithAFullBufferFreesItself(t *testing.T) {
	t.Parallel()
	tell(t, func(c *cluster) { withWatermark(0)(c); c.options.SegmentBytes = 512 << 10 }, func(t *testing.T, s *story) {
		s.others(s.first)[0].fillUp()
		for range 30 {
			s.sendIfRoom(topic, 25)
		}
		must(t, admin.PurgeTopic(s.ctx, s.Client, topic))
		s.wantEqualNodes()
	})
}

// No regular snapshot becomes due here, as on a full disk. The new leader must take the snapshots that the deletion needs.
func TestNewLeaderDeletesTheSegmentsThatItsPredecessorRetired(t *testing.T) {
	t.Parallel()
	tell(t, rareSnapshots, func(t *testing.T, s *story) {
		s.sendBacklog()
		must(t, admin.PurgeTopic(s.ctx, s.Client, topic))
		e, _ := s.first.serving()
		s.eventually("the leader deletes a segment", time.Minute, func() bool { return e.Log().First() > mmaplog.FirstPosition })
		next := s.others(s.first)[0]
		s.leadWith(next)
		s.eventually("the new leader deletes a segment", time.Minute, func() bool {
			e, _ := next.serving()
			return e != nil && e.Log().First() > mmaplog.FirstPosition
		})
	})
}

// The message of another topic must be copied out of the oldest segment, which only a purge justifies.
func TestPurgeFreesFullDisksAfterTheLeaderHasChanged(t *testing.T) {
	t.Parallel()
	tell(t, func(c *cluster) { withWatermark(0)(c); c.options.SnapshotBytes = 1 << 30 }, func(t *testing.T, s *story) {
		must(t, s.CreateTopicWith(s.ctx, "other", client.TopicOptions{Queues: 1}))
		_, err := s.producer.Send(s.ctx, &client.Message{Topic: "other"})
		must(t, err)
		s.sendBacklog()
		must(t, admin.PurgeTopic(s.ctx, s.Client, topic))
		s.leadWith(s.others(s.first)[0])
		for _, x := range s.nodes {
			x.fillUp()
		}
		time.Sleep(2 * time.Second) // the nodes measure their disks
		s.awaitSendsAreAccepted()
		if peeked, err := s.Peek(s.ctx, "other", 0, 0, 10); err != nil || len(peeked.Messages) != 1 {
			t.Errorf("the other topic has %+v (%v), want its message", peeked, err)
		}
	})
}

func TestFollowerReplacesAMissingSnapshotToDeleteSegments(t *testing.T) {
	tell(t, rareSnapshots, func(t *testing.T, s *story) {
		s.sendBacklog()
		x := s.others(s.first)[0]
		older := x.takeSnapshot()
		s.send("more")
		time.Sleep(time.Second)
		x.takeSnapshot()
		must(t, x.disk.Remove(older))
		e, _ := x.serving()
		must(t, admin.PurgeTopic(s.ctx, s.Client, topic))
		s.eventually("the follower deletes a segment", time.Minute, func() bool { return e.Log().First() > mmaplog.FirstPosition })
	})
}

// The follower gets both entries at once. It has not requested a flush of the first when the second needs its room.
func TestFollowerCatchesUpWithEntriesThatTogetherExceedItsBuffer(t *testing.T) {
	tell(t, func(c *cluster) { c.options.SegmentBytes = 1 << 20 }, func(t *testing.T, s *story) {
		late := s.others(s.first)[0]
		late.kill()
		s.send(strings.Repeat("-", 100<<10))
		s.send(strings.Repeat("-", 150<<10))
		late.start()
	})
}

func TestLargePopsDrainWhatSinglePopsCannot(t *testing.T) {
	t.Parallel()
	for name, retentionBytes := range map[string]int64{"with a retention size": 1 << 30, "without one": 0} {
		t.Run(name, func(t *testing.T) {
			tell(t, func(c *cluster) {
				withWatermark(retentionBytes)(c)
				c.options.Retention.Age = time.Hour
				c.options.Internal.Verify, c.options.SegmentBytes, c.options.SnapshotBytes = false, 256<<10, 1<<20
				for _, x := range c.nodes {
					x.disk.SetSpace(3 << 20)
				}
			}, func(t *testing.T, s *story) {
				left := 0
				for err := error(nil); !errors.Is(err, client.ErrStoreFull); time.Sleep(20 * time.Millisecond) {
					batch := make([]*client.Message, 100)
					for i := range batch {
						batch[i] = &client.Message{Body: make([]byte, 200)}
					}
					if _, err = s.producer.SendBatch(s.ctx, topic, batch); err == nil {
						left += len(batch)
					}
				}
				if time.Sleep(2 * time.Second); s.terms.Load() != 1 {
					t.Error("the lead has moved among disks that are equally full")
				}
				session := s.register(s.Client)
				pop := func(most int) error {
					batch, err := session.Pop(s.ctx, client.PopOptions{Topic: topic, Max: most})
					if err == nil && len(batch.Deliveries) > 0 {
						left -= len(batch.Deliveries)
						s.ack(session, batch.Deliveries)
					}
					return err
				}
				var refusal error
				for refusals := 0; refusals < 10 && left > 0; {
					if refusal = pop(1); refusal != nil {
						refusals++
						time.Sleep(time.Second)
					} else {
						refusals = 0
					}
				}
				if !errors.Is(refusal, client.ErrStoreFull) || retentionBytes > 0 && !strings.Contains(refusal.Error(), "Pop 64 or more jobs") ||
					strings.Contains(refusal.Error(), "--retention-size") != (retentionBytes == 0) {
					t.Errorf("with %d jobs left, single pops end with: %v", left, refusal)
				}
				for _, x := range s.nodes {
					x.replica.Adjust(broker.Adjustable{
						Watermark: 90, SnapshotBytes: s.options.SnapshotBytes, Retention: broker.Retention{},
					})
				}
				s.eventually("the backlog is drained", 2*time.Minute, func() bool { _ = pop(64); return left == 0 })
				s.awaitSendsAreAccepted()
			})
		})
	}
}

func TestCommandsInARefusalFreeFullDisksUnderTheNextLeader(t *testing.T) {
	t.Parallel()
	tell(t, withSmallDisks(16, 0), func(t *testing.T, s *story) {
		forgotten := []string{"a", "b"}
		for _, name := range forgotten {
			must(t, s.CreateTopicWith(s.ctx, name, client.TopicOptions{Queues: 1}))
		}
		s.createFiller()
		for accepted := true; accepted; accepted = s.sendIfRoom("a", 1) {
			for s.sendIfRoom("a", 5) && s.sendIfRoom("b", 5) && s.sendIfRoom("filler", 10) {
			}
			time.Sleep(10 * time.Second)
		}
		_, refusal := s.producer.Send(s.ctx, &client.Message{Topic: topic})
		for _, name := range forgotten {
			if refusal == nil || !strings.Contains(refusal.Error(), "leasemq topic purge "+name+" --yes") {
				t.Fatalf("a send has the result %v", refusal)
			}
			must(t, admin.PurgeTopic(s.ctx, s.Client, name))
		}
		leader := s.awaitLeader()
		leader.kill()
		s.awaitSuccessor(leader)
		leader.start()
		s.awaitSendsAreAccepted()
	})
}

// withSmallDisks gives each node a disk of so many segments.
func withSmallDisks(segments, retentionBytes int64) func(*cluster) {
	const segmentBytes = 512 << 10
	return func(c *cluster) {
		withWatermark(retentionBytes)(c)
		c.options.Internal.Verify, c.options.SegmentBytes, c.options.SnapshotBytes = false, segmentBytes, 8*segmentBytes
		for _, x := range c.nodes {
			x.disk.SetSpace(segments * segmentBytes)
		}
	}
}

// sendIfRoom sends n jobs of 4,000 bytes, and reports whether the disks had room for them.
func (s *story) sendIfRoom(to string, n int) bool {
	batch := make([]*client.Message, n)
	for i := range batch {
		batch[i] = &client.Message{Body: make([]byte, 4000)}
	}
	_, err := s.producer.SendBatch(s.ctx, to, batch)
	if time.Sleep(20 * time.Millisecond); !errors.Is(err, client.ErrStoreFull) {
		must(s.t, err)
	}
	return err == nil
}

// workUntilRefused passes jobs to handle until the pops of five seconds have been refused or have had only one job.
func (s *story) workUntilRefused(handle func(*client.Session, []*client.Delivery)) {
	session := s.register(s.Client)
	for last := time.Now(); time.Since(last) < 5*time.Second; time.Sleep(100 * time.Millisecond) {
		batch, err := session.Pop(s.ctx, client.PopOptions{Topic: topic, Max: 16})
		if errors.Is(err, client.ErrStoreFull) {
			continue
		}
		if must(s.t, err); len(batch.Deliveries) > 0 {
			handle(session, batch.Deliveries)
		}
		if len(batch.Deliveries) > 1 {
			last = time.Now()
		}
	}
}

func TestClusterWorksOffTheJobsWhoseFailuresFilledItsDisks(t *testing.T) {
	t.Parallel()
	tell(t, withSmallDisks(9, 4<<20), func(t *testing.T, s *story) {
		count := 0
		for count < 640 && s.sendIfRoom(topic, 10) {
			count += 10
		}
		s.workUntilRefused(func(session *client.Session, jobs []*client.Delivery) {
			changes := make([]client.Change, len(jobs))
			for i, d := range jobs {
				reason := d.ID.String() + strings.Repeat("e", 170)
				changes[i] = client.Change{Delivery: d, Cause: client.CauseFailed, Invisible: time.Second / 2, Reason: reason}
			}
			_, err := session.ChangeInvisible(s.ctx, changes)
			must(t, err)
		})
		s.drain(count)
		s.awaitSendsAreAccepted()
	})
}

func TestPurgeFreesTheDisksThatWorkersHaveFilled(t *testing.T) {
	t.Parallel()
	for name, largeLeader := range map[string]bool{"of all nodes": false, "of the followers": true} {
		t.Run(name, func(t *testing.T) {
			tell(t, withSmallDisks(16, 0), func(t *testing.T, s *story) {
				if largeLeader {
					s.first.disk.SetSpace(1 << 30)
				}
				must(t, s.CreateTopicWith(s.ctx, "other", client.TopicOptions{Queues: 1}))
				for s.sendIfRoom(topic, 7) && s.sendIfRoom("other", 3) {
				}
				s.workUntilRefused(func(session *client.Session, jobs []*client.Delivery) {
					for _, d := range jobs {
						if err := d.SaveCheckpoint(s.ctx, make([]byte, 1000)); !errors.Is(err, client.ErrStoreFull) {
							must(t, err)
						}
					}
					s.ack(session, jobs)
				})
				must(t, admin.PurgeTopic(s.ctx, s.Client, topic))
				s.leadWith(s.others(s.leader())[0])
				s.awaitSendsAreAccepted()
				s.drain(1)
				if peeked, err := s.Peek(s.ctx, "other", 0, 0, 10); err != nil || len(peeked.Messages) != 10 || peeked.Messages[0].Offset != 0 {
					t.Errorf("the other topic has lost its first messages: %v", err)
				}
			})
		})
	}
}
