package replica

import (
	"bytes"
	"context"
	"errors"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
)

// flip damages the record that contains a text, which must have left the log's buffer.
func (x *node) flip(text string) {
	for path, b := range x.disk.Files() {
		if at := bytes.Index(b, []byte(text)); at >= 0 && strings.HasSuffix(path, ".log") {
			x.disk.Poke(path, func(b []byte) { b[at] ^= 1 })
			return
		}
	}
	x.c.t.Fatalf("node %s has no record with %q", x.name, text)
}

func (x *node) metric(name string) uint64 {
	e, _ := x.serving()
	for _, stat := range e.Stats() {
		if stat.Name == name {
			return stat.Value
		}
	}
	x.c.t.Fatalf("there is no metric %s", name)
	return 0
}

func bodies(deliveries []*client.Delivery) (all string) {
	for _, d := range deliveries {
		body, _ := d.Body()
		all += string(body)
	}
	return all
}

func TestDamagedMessageIsRestoredAndDelivered(t *testing.T) {
	t.Parallel()
	tell(t, nil, func(t *testing.T, s *story) {
		s.send("precious")
		s.fill(600)
		s.first.flip("precious")
		s.others(s.first)[0].flip("precious")
		if got := bodies(s.pop(s.register(s.Client))); got != "precious" || s.first.metric("log_records_restored") != 1 {
			t.Errorf("the group got %q", got)
		}
	})
}

func TestDamagedMessageWaitsForTheNodeThatHasIt(t *testing.T) {
	t.Parallel()
	tell(t, nil, func(t *testing.T, s *story) {
		s.send("precious")
		s.fill(600)
		good := s.others(s.first)[0]
		good.kill()
		for _, x := range s.others(good) {
			x.flip("precious")
		}
		session := s.register(s.Client)
		for range 10 {
			if got := s.pop(session); len(got) > 0 || s.first.metric("messages_unreadable") > 0 {
				t.Fatalf("the group got %v, or the message was given up", got)
			}
			time.Sleep(3 * time.Second)
		}
		good.start()
		s.eventually("the message is delivered", time.Minute, func() bool { return bodies(s.pop(session)) == "precious" })
	})
}

func TestMessageThatIsDamagedEverywhereIsSkipped(t *testing.T) {
	tell(t, nil, func(t *testing.T, s *story) {
		s.send("precious")
		s.send("next")
		s.fill(600)
		for _, x := range s.nodes {
			x.flip("precious")
		}
		if got := bodies(s.pop(s.register(s.Client))); got != "next" || s.first.metric("messages_unreadable") != 1 {
			t.Errorf("the group got %q", got)
		}
	})
}

func TestLeaderRestoresWhatItSendsToAFollower(t *testing.T) {
	t.Parallel()
	for name, empty := range map[string]bool{"that is behind": false, "that joins": true} {
		t.Run(name, func(t *testing.T) {
			tell(t, nil, func(t *testing.T, s *story) {
				x := s.others(s.first)[0]
				if x.kill(); empty {
					x.wipe()
				}
				s.send("precious")
				s.fill(600)
				s.first.flip("precious")
				x.start()
				s.wantEqualNodes()
				s.leadWith(x)
				s.wantStored("precious")
			})
		})
	}
}

func TestStalledDiskHoldsUpNobody(t *testing.T) {
	t.Parallel()
	tell(t, nil, func(t *testing.T, s *story) {
		follower := s.others(s.first)[0]
		follower.stalled.Store(true)
		s.fill(600)
		follower.wake()
		s.wantEqualNodes()
		time.Sleep(healthyAfter + reportEvery)
		s.first.stalled.Store(true)
		ctx, cancel := context.WithTimeout(s.ctx, 3*time.Second)
		defer cancel()
		_, err := s.producer.Send(ctx, &client.Message{Topic: topic, Body: []byte("once")})
		must(t, err)
		s.wantStored("once")
	})
}

func TestFullDisks(t *testing.T) {
	tell(t, func(c *cluster) { c.options.Watermark, c.options.Retention.Age = 90, time.Hour }, func(t *testing.T, s *story) {
		s.send("first")
		time.Sleep(2 * time.Second)
		s.first.fillUp()
		second := s.awaitSuccessor(s.first)
		s.fill(600) // more than the first leader can store

		for _, x := range s.others(second) {
			x.disk.SetSpace(1 << 30)
		}
		s.wantEqualNodes()
		for _, x := range s.others(second) {
			x.fillUp()
		}
		time.Sleep(3 * time.Second)
		if _, err := s.producer.Send(s.ctx, &client.Message{Topic: topic}); !errors.Is(err, client.ErrStoreFull) {
			t.Errorf("a send that no majority has room for has the result %v", err)
		}
		session := s.register(s.Client)
		s.ack(session, s.pop(session))
		for _, x := range s.nodes {
			x.disk.SetSpace(1 << 30)
		}
		time.Sleep(3 * time.Second)
		s.send("last")
	})
}

// Only the node with the full disk answers the new leader at first.
func TestNewLeaderDoesNotTakeOneFullDiskForAMajority(t *testing.T) {
	tell(t, func(c *cluster) { c.options.Watermark = 90 }, func(t *testing.T, s *story) {
		s.send("first")
		time.Sleep(2 * time.Second)
		store := s.first.replica.current.Load().store
		s.first.fillUp()
		s.eventually("the leader lacks space", time.Minute, store.DiskIsShort)
		followers := s.others(s.first)
		s.net.cutOneWay(followers[0], followers[1])
		s.net.cutOneWay(followers[1], followers[0])
		s.awaitSuccessor(s.first)
		time.Sleep(2 * tickEvery)
		s.send("second")

		time.Sleep(electionTicks * tickEvery)
		if _, err := s.producer.Send(s.ctx, &client.Message{Topic: topic}); !errors.Is(err, client.ErrStoreFull) {
			t.Errorf("a send has the result %v, although the other node with room stays silent", err)
		}
	})
}

func TestResultsAreStoredUntilAMajorityHasNoRoomForThem(t *testing.T) {
	tell(t, func(c *cluster) { c.options.Watermark = 10 }, func(t *testing.T, s *story) {
		s.send("first")
		s.send("second")
		session := s.register(s.Client)
		held := s.pop(session)
		finishWithFreeBytes := func(d *client.Delivery, free func(used int64) int64) error {
			for _, x := range s.others(s.first) {
				left, total, _ := x.disk.Space("")
				x.disk.SetSpace(total - left + free(total-left))
			}
			time.Sleep(3 * time.Second)
			if _, err := s.producer.Send(s.ctx, &client.Message{Topic: topic}); !errors.Is(err, client.ErrStoreFull) {
				t.Fatalf("a send has the result %v", err)
			} else if !strings.Contains(err.Error(), "other programs") {
				t.Errorf("the log is nearly empty, but the refusal is: %v", err)
			}
			must(t, d.SetResult([]byte("the answer")))
			s.ack(session, []*client.Delivery{d})
			_, err := s.Wait(s.ctx, client.JobRef{Topic: topic, ID: d.ID})
			return err
		}
		if err := finishWithFreeBytes(held[0], func(used int64) int64 { return 5 * used }); err != nil {
			t.Errorf("with the followers above the watermark: %v", err)
		}
		if err := finishWithFreeBytes(held[1], func(int64) int64 { return 20 << 10 }); !errors.Is(err, client.ErrResultLost) {
			t.Errorf("with the followers' disks full: %v", err)
		}
	})
}

// The disks report free space, as they may under a quota.
func TestAcksSucceedWhenTheFollowersCannotAllocateASegment(t *testing.T) {
	tell(t, nil, func(t *testing.T, s *story) {
		s.send("first")
		session := s.register(s.Client)
		held := s.pop(session)
		for _, x := range s.others(s.first) {
			x.disk.SetFault(func(op, name string) error {
				if op == "allocate" && strings.Contains(name, ".log") {
					return syscall.EDQUOT
				}
				return nil
			})
		}
		ctx, cancel := context.WithTimeout(s.ctx, time.Minute)
		defer cancel()
		var err error
		for err == nil { // at full speed, which fills a segment between two regular reports
			_, err = s.producer.Send(ctx, &client.Message{Topic: topic, Body: make([]byte, 2<<10)})
		}
		if !errors.Is(err, client.ErrStoreFull) {
			t.Fatalf("a send that no majority has room for has the result %v", err)
		}
		s.ack(session, held)
		for _, x := range s.others(s.first) {
			x.disk.SetFault(x.fault(x.disk, true))
		}
		time.Sleep(5 * time.Second)
		s.send("last")
	})
}

func TestJobWaitsForTheNodeThatHasItsCheckpoint(t *testing.T) {
	t.Parallel()
	tell(t, nil, func(t *testing.T, s *story) {
		s.releaseWithCheckpoint("precious")
		s.fill(600)
		good := s.others(s.first)[0]
		good.kill()
		for _, x := range s.others(good) {
			x.flip("precious")
		}
		session := s.register(s.Client)
		got := s.pop(session)
		good.start()
		s.eventually("the job is delivered", time.Minute, func() bool { got = append(got, s.pop(session)...); return len(got) > 0 })
		if string(got[0].Checkpoint) != "precious" {
			t.Errorf("the job has the checkpoint %q", got[0].Checkpoint)
		}
		if log := s.logged(); !strings.Contains(log, "a message cannot be read now") || strings.Contains(log, "the queue index") ||
			s.first.metric("index_holes") > 0 {
			t.Error("the leader blames the queue index for the checkpoint")
		}
	})
}

func TestPeerThatLacksDescriptorsReportsNoDamage(t *testing.T) {
	t.Parallel()
	tell(t, nil, func(t *testing.T, s *story) {
		s.send("precious")
		s.fill(600)
		good := s.others(s.first)[0]
		good.disk.SetFault(func(op, name string) error {
			if op == "read" && strings.Contains(name, ".log") {
				return syscall.EMFILE
			}
			return nil
		})
		for _, x := range s.others(good) {
			x.flip("precious")
		}
		session := s.register(s.Client)
		if got := s.pop(session); len(got) > 0 || s.first.metric("messages_unreadable") > 0 {
			t.Fatalf("the group got %v, or the message was given up", got)
		}
		good.disk.SetFault(nil)
		s.eventually("the message is delivered", time.Minute, func() bool { return bodies(s.pop(session)) == "precious" })
	})
}

// Only one follower has a small disk, and it deletes only what the leader deletes.
func TestFinishedMessagesMakeRoomOnTheSmallestDisk(t *testing.T) {
	t.Parallel()
	tell(t, func(c *cluster) { c.options.Watermark = 90 }, func(t *testing.T, s *story) {
		small := s.others(s.first)[0]
		diskBytes := 32 * s.options.SegmentBytes
		small.disk.SetSpace(diskBytes)
		for range diskBytes * 3 / 2 / (100 << 10) {
			if s.fill(100); small.metric("disk_left") == 0 {
				t.Fatalf("the follower refuses sends after the leader has deleted %d segments", s.first.metric("log_segments_removed"))
			}
		}
		if left, _, _ := small.disk.Space(""); left > diskBytes/2 {
			t.Errorf("%d of the follower's %d bytes are free, so more was deleted than needed", left, diskBytes)
		}
	})
}
