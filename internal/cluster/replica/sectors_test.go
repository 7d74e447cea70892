package replica

import (
	"bytes"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/admin/backup"
	"github.com/leasemq/leasemq/internal/testing/badsector"
	"github.com/leasemq/leasemq/mmaplog"
)

// loseSector makes the page that contains a text unreadable, and the following ones up to a number of pages.
func (x *node) loseSector(text string, pages int) {
	path, offset := badsector.Find(x.c.t, x.disk, x.dir, text)
	for i := range int64(pages) {
		x.sectors.Lose(path, offset+i*4096)
	}
}

// sendJobs sends jobs of many sizes, so that their headers cross the edges of pages, and pushes them out of the buffer.
func (s *story) sendJobs(n int) {
	for i := range n {
		s.send(fmt.Sprintf("job-%03d.%s", i, strings.Repeat("x", s.rnd.intN(200))))
	}
	s.fill(600)
	time.Sleep(time.Second)
}

func (s *story) wantJobs(n int) {
	s.t.Helper()
	session, got := s.register(s.Client), 0
	s.eventually("all jobs are delivered", time.Minute, func() bool {
		deliveries := s.pop(session)
		if got += len(deliveries); len(deliveries) > 0 {
			s.ack(session, deliveries)
		}
		return got == n
	})
}

// wantValidLog verifies every record that a node has on its disk.
func (x *node) wantValidLog() {
	x.c.t.Helper()
	log, err := mmaplog.OpenReader(x.sectors.On(x.disk), x.dir)
	must(x.c.t, err)
	defer log.Close()
	tail, err := log.Scan(0, func(mmaplog.Record) error { return nil })
	if e, _ := x.serving(); err != nil || tail.Damage != nil || log.First() != e.Log().First() || tail.End < e.Log().Synced() {
		x.c.t.Errorf("the log of node %s has the records from %d to %d: %v, %v", x.name, log.First(), tail.End, tail.Damage, err)
	}
}

func TestLeaderRepairsUnreadableSectors(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		job   string
		pages int
	}{"one": {"job-050", 1}, "several": {"job-030", 3}, "with the segment's header": {"job-000", 1}} {
		t.Run(name, func(t *testing.T) {
			tell(t, nil, func(t *testing.T, s *story) {
				s.sendJobs(100)
				s.first.loseSector(c.job, c.pages)
				s.wantJobs(100)
				if lost := s.first.sectors.Count(); lost > 0 || s.leader() != s.first {
					t.Errorf("%d pages are still unreadable, or the leader has changed", lost)
				}
				s.first.wantValidLog()
			})
		})
	}
}

func TestSectorIsRepairedQuicklyWhileANodeIsDown(t *testing.T) {
	t.Parallel()
	tell(t, nil, func(t *testing.T, s *story) {
		s.sendJobs(100)
		s.others(s.first)[0].kill()
		s.first.loseSector("job-050", 1)
		began := time.Now()
		if s.wantJobs(100); time.Since(began) > 10*time.Second || s.first.sectors.Count() > 0 {
			t.Errorf("the jobs took %v, and %d pages are unreadable", time.Since(began), s.first.sectors.Count())
		}
	})
}

func TestCopyThatCannotBeWrittenServesItsJob(t *testing.T) {
	t.Parallel()
	tell(t, nil, func(t *testing.T, s *story) {
		s.sendJobs(100)
		s.first.loseSector("job-050", 1)
		s.first.sectors.RefuseWrites()
		s.wantJobs(100)
		if s.leader() != s.first || !strings.Contains(s.logged(), "is served from memory") {
			t.Error("the leader has changed, or has not logged the failed write")
		}
	})
}

func TestBackgroundCheckRepairsAnUnreadableSector(t *testing.T) {
	t.Parallel()
	tell(t, rareSnapshots, func(t *testing.T, s *story) {
		s.sendJobs(100)
		x := s.others(s.first)[0]
		x.loseSector("job-050", 2)
		x.sectors.Lose(mmaplog.SegmentPath(x.dir, 3<<16), 30<<10) // the filler has only zeros there
		if x.awaitScrub(); x.sectors.Count() > 0 || x.metric("scrub_damage") == 0 {
			t.Errorf("%d pages are unreadable, and %d places count as damaged", x.sectors.Count(), x.metric("scrub_damage"))
		}
		x.wantValidLog()
	})
}

func TestLeaderRepairsASectorThatAFollowerNeeds(t *testing.T) {
	t.Parallel()
	tell(t, nil, func(t *testing.T, s *story) {
		x := s.others(s.first)[0]
		x.kill()
		for i := range 100 {
			s.send(fmt.Sprintf("job-%03d", i))
		}
		s.fill(300)
		s.first.loseSector("job-050", 1)
		x.start()
		s.wantEqualNodes()
		if s.first.sectors.Count() > 0 {
			t.Error("the sector is still unreadable")
		}
	})
}

func TestNodeThatCannotReadASectorAtItsStartGetsACopy(t *testing.T) {
	tell(t, rareSnapshots, func(t *testing.T, s *story) {
		s.sendJobs(100)
		x := s.others(s.first)[0]
		x.kill()
		x.loseSector("job-050", 1)
		x.damaged = true
		x.start()
		s.eventually("the node has a new log", time.Minute, func() bool { s.send("more"); return x.sectors.Count() == 0 && x.isReady() })
	})
}

func TestRepairOfTheRecordBeforeASnapshotCausesANewSnapshot(t *testing.T) {
	t.Parallel()
	tell(t, rareSnapshots, func(t *testing.T, s *story) {
		s.sendJobs(10)
		x := s.others(s.first)[0]
		e, _ := x.serving()
		snapshot, err := e.Snapshot()
		must(t, err)
		s.fill(600)
		last := snapshot.Position - codec.EntryBytes
		x.sectors.Lose(mmaplog.SegmentPath(x.dir, last&^(1<<16-1)), int64(last%(1<<16)))
		must(t, e.Log().Restore(last))
		time.Sleep(15 * time.Second)
		if x.metric("snapshot_position") <= snapshot.Position {
			t.Error("the snapshot still names the checksum of a record that was replaced")
		}
	})
}

func TestDeletedSegmentIsReportedAndWrittenAgain(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		position func(*mmaplog.Log) uint64
		isOpen   bool
	}{
		"open":          {(*mmaplog.Log).First, true},
		"closed":        {(*mmaplog.Log).First, false},
		"being written": {(*mmaplog.Log).Appended, true},
		"next":          {func(l *mmaplog.Log) uint64 { return l.Appended() + 1<<16 }, false},
	} {
		t.Run(name, func(t *testing.T) {
			tell(t, nil, func(t *testing.T, s *story) {
				s.sendJobs(20)
				x := s.others(s.first)[0]
				if !c.isOpen {
					x.shutDown()
					x.start()
					s.wantEqualNodes()
				}
				e, _ := x.serving()
				must(t, x.disk.Remove(mmaplog.SegmentPath(x.dir, c.position(e.Log())&^(1<<16-1))))
				for range 100 { // the log goes on meanwhile
					s.send("more")
					time.Sleep(120 * time.Millisecond)
				}
				s.fill(200)
				if got := x.metric("scrub_damage"); got != 1 {
					t.Errorf("the node counts %d damaged places, want 1", got)
				}
				x.wantValidLog()
				s.losePower(x)
				x.start() // it fails the test if it needs a copy
				s.wantEqualNodes()
				s.leadWith(x)
				s.wantJobs(120)
			})
		})
	}
}

func TestNodeThatStartsWithoutItsOldestSegmentGetsACopy(t *testing.T) {
	t.Parallel()
	tell(t, nil, func(t *testing.T, s *story) {
		s.sendJobs(20)
		x := s.others(s.first)[0]
		x.shutDown()
		must(t, x.disk.Remove(mmaplog.SegmentPath(x.dir, 0)))
		x.damaged = true
		x.start()
		s.eventually("the node is ready", time.Minute, func() bool { s.send("more"); return x.isReady() })
		x.wantValidLog()
	})
}

func TestBackupRepairsTheLeadersDamage(t *testing.T) {
	tell(t, rareSnapshots, func(t *testing.T, s *story) {
		s.sendJobs(100)
		s.first.flip("job-010")
		s.first.loseSector("job-070", 1)
		var stream bytes.Buffer
		r, err := backup.ToStream(s.ctx, s.Client, &stream, backup.Options{})
		must(t, err)
		for i := range 100 {
			if !bytes.Contains(stream.Bytes(), fmt.Appendf(nil, "job-%03d", i)) {
				t.Fatalf("the backup lacks job %d, and reports %+v", i, r)
			}
		}
		s.first.wantValidLog()
	})
}

func TestBackupFailsWhileTheWholeDiskCannotBeRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &story{ctx: t.Context(), cluster: newCluster(t, 1, 0, nil)}
		x := s.add()
		s.runAlone(x, func() {
			s.fill(300)
			x.readsFail.Store(true)
			defer x.readsFail.Store(false)
			if _, err := backup.ToStream(s.ctx, s.Client, io.Discard, backup.Options{}); err == nil {
				t.Error("the backup succeeds")
			}
		})
	})
}

func TestBrokerWithAnUnreadableSectorBecomesACluster(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := &story{ctx: t.Context()}
		newCluster(t, 1, 3, func(c *cluster) {
			s.cluster = c
			s.runAlone(c.nodes[0], func() {
				must(t, s.CreateTopicWith(s.ctx, topic, client.TopicOptions{Queues: 1}))
				must(t, s.CreateGroupWith(s.ctx, "g", client.GroupOptions{}))
				s.sendJobs(100)
				s.wantJobs(100)
				s.send("open")
				s.fill(300)
			})
			c.nodes[0].loseSector("job-050", 1)
		})
		s.wantVoters("abc")
		s.nodes[0].kill()
		if got := bodies(s.pop(s.register(s.dial(s.connect)))); got != "open" {
			t.Errorf("the group got %q", got)
		}
		if !strings.Contains(s.logged(), "the copy has a damaged record") {
			t.Error("no node has warned")
		}
	})
}
