package replica

import (
	"archive/zip"
	"errors"
	"flag"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/snapshot"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/internal/testing/archives"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// version9 is like version8, but its cluster has agreed on format 9. It also holds what writeVersion9 leaves: with the
// prefix "old-" in a snapshot, and with the prefix "new-" in the log after the snapshot.
const version9 = "testdata/version9.zip"

var newArchive = flag.String("new-archive", "", "store the cluster of TestWriteArchive in testdata under this name")

func TestWriteArchive(t *testing.T) {
	if *newArchive == "" {
		t.Skip("only with -new-archive")
	}
	tell(t, func(c *cluster) { c.options.Internal.Cluster = true }, func(t *testing.T, s *story) {
		s.eventually("the format rises", time.Minute, func() bool { return s.first.format() == codec.NewestFormat })
		session := s.register(s.Client)
		s.send("done" + strings.Repeat(" ", 40<<10))
		s.ack(session, s.pop(session))
		s.addUsersOfVersion10()
		s.recordBackup()
		s.writeVersion9("old-")
		s.writeVersion10("old-")
		s.writeVersion11("old-")
		s.writeVersion12("old-")
		s.writeVersion13("old-")
		s.writeVersion14("old-")
		s.writeVersion15("old-")
		archives.WriteFormat16(t, s.Client, "old-")
		for _, size := range []int{70, 1} { // the second batch declares that the first was answered
			_, err := s.producer.SendBatch(s.ctx, "old-done", slices.Repeat([]*client.Message{{}}, size))
			must(t, err)
		}
		s.send("ready" + strings.Repeat(" ", 40<<10))
		s.leaveExcusedJob()
		s.first.shutDown()
		s.heal()
		s.first = s.awaitLeader()
		time.Sleep(5 * time.Second) // all nodes take a snapshot
		s.awaitExcusedJob()
		s.recordBackup()
		s.writeVersion9("new-")
		s.writeVersion10("new-")
		s.writeVersion11("new-")
		s.writeVersion12("new-")
		s.writeVersion13("new-")
		s.writeVersion14("new-")
		s.writeVersion15("new-")
		archives.WriteFormat16(t, s.Client, "new-")
		_, err := s.producer.Send(s.ctx, &client.Message{Topic: topic, Body: []byte("delayed"), Delay: time.Minute})
		must(t, err)
		s.sendAlone(1, 100)
		s.losePower(s.nodes...)
		packCluster(s.cluster, filepath.Join("testdata", *newArchive))
	})
}

// recordBackup has the leader write a BACKUP record.
func (s *story) recordBackup() {
	b, err := plumbing.BeginBackup(s.ctx, s.Client, protocol.BeginBackupRequest{})
	must(s.t, err)
	must(s.t, b.End(s.ctx))
}

// packCluster writes the disks of stopped nodes to a new archive. It never replaces one, because released archives must
// not change.
func packCluster(c *cluster, path string) {
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o644)
	must(c.t, err)
	archive := zip.NewWriter(file)
	for _, x := range c.nodes {
		files := x.disk.Files()
		for _, path := range slices.Sorted(maps.Keys(files)) {
			w, err := archive.Create(x.name + strings.TrimPrefix(path, x.dir))
			must(c.t, err)
			_, err = w.Write(files[path])
			must(c.t, err)
		}
	}
	must(c.t, errors.Join(archive.Close(), file.Close()))
}

// createJobs creates a topic and a group of one name, and sends messages to the topic.
func (s *story) createJobs(name string, t client.TopicOptions, g client.GroupOptions, messages ...*client.Message) {
	t.Queues = 1
	must(s.t, s.CreateTopicWith(s.ctx, name, t))
	must(s.t, s.CreateGroupWith(s.ctx, name, g))
	_, err := s.Subscribe(s.ctx, name, name, client.SubscribeOptions{})
	must(s.t, err)
	_, err = s.producer.SendBatch(s.ctx, name, messages)
	must(s.t, err)
}

// takeJob pops one job of the topic and the group that createJobs has made.
func (s *story) takeJob(name string) (*client.Session, *client.Delivery) {
	session, err := s.Register(s.ctx, name, client.RegisterOptions{})
	must(s.t, err)
	batch, err := session.Pop(s.ctx, client.PopOptions{Topic: name, Max: 1, Await: time.Second})
	if must(s.t, err); len(batch.Deliveries) == 0 {
		s.t.Fatalf("the group %s has no ready job", name)
	}
	return session, batch.Deliveries[0]
}

// failJob fails one attempt with a traceback, and gives the leader time to compare the retry with the start deadline.
func (s *story) failJob(name string) {
	session, d := s.takeJob(name)
	_, err := session.ChangeInvisible(s.ctx, []client.Change{
		{Delivery: d, Cause: client.CauseFailed, Reason: "no route", Traceback: "app.py, line 9"},
	})
	must(s.t, err)
	time.Sleep(time.Second)
}

// writeVersion9 uses the features of format 9, in topics, groups and schedules whose names begin with prefix.
func (s *story) writeVersion9(prefix string) {
	t, name := s.t, prefix+"done"
	s.createJobs(name, client.TopicOptions{}, client.GroupOptions{BackOff: client.BackOffNone}, &client.Message{UniqueKey: "key"})
	s.failJob(name)
	session, d := s.takeJob(name)
	must(t, d.SetResult([]byte("result")))
	s.ack(session, []*client.Delivery{d})

	for _, name := range []string{prefix + "late", prefix + "retried"} {
		job := &client.Message{OrderKey: "a", StartWithin: time.Hour}
		rules := client.GroupOptions{Ordered: true, BackOff: client.BackOffFixed, BackOffMin: 5 * time.Hour}
		s.createJobs(name, client.TopicOptions{}, rules, job)
		s.failJob(name)
	}
	_, err := s.RetryDead(s.ctx, prefix+"retried", client.DeadQuery{}, client.DeadOptions{})
	must(t, err)

	name = prefix + "unique"
	s.createJobs(name, client.TopicOptions{UniqueUntil: client.UniqueUntilEnded}, client.GroupOptions{},
		&client.Message{UniqueKey: "key", StartWithin: 4 * time.Minute})

	name = prefix + "fair"
	s.createJobs(name, client.TopicOptions{}, client.GroupOptions{Fair: true},
		&client.Message{OrderKey: "cancelled"}, &client.Message{OrderKey: "ready"})
	_, err = s.CancelMessages(s.ctx, name, client.CancelQuery{OrderKey: "cancelled"}, client.BulkOptions{})
	must(t, err)
	_, err = s.ResetGroup(s.ctx, name, client.Earliest(), client.ResetOptions{})
	must(t, err)

	schedule := client.Schedule{Name: prefix + "paused", Cron: "0 9 * * mon#1", Message: client.Message{Topic: name}}
	_, err = s.PutSchedule(s.ctx, schedule, client.PutScheduleOptions{})
	must(t, err)
	_, err = admin.PauseSchedule(s.ctx, s.Client, schedule.Name)
	must(t, err)
}

// wantVersion9 checks what writeVersion9 has left.
func (s *story) wantVersion9(prefix string) {
	t, name := s.t, prefix+"done"
	if end, err := s.Wait(s.ctx, client.JobRef{Topic: name, UniqueKey: "key"}); err != nil || string(end.Result) != "result" {
		t.Errorf("the job of %s has ended with %+v, %v", name, end, err)
	}
	if h, err := s.ShowAttempts(s.ctx, name, name, 0, 0); err != nil || h.Traceback != "app.py, line 9" {
		t.Errorf("the job of %s has the history %+v, %v", name, h, err)
	}

	s.failJob(prefix + "retried") // its start deadline does not apply to a retried dead letter
	for name, want := range map[string]uint64{prefix + "late": 1, prefix + "retried": 0} {
		if dead, err := admin.CountDead(s.ctx, s.Client, name, name); err != nil || dead != want {
			t.Errorf("the group %s has %d dead letters, want %d: %v", name, dead, want, err)
		}
	}

	name = prefix + "fair"
	if rules, err := clienthook.Of(s.Client).GroupRules(s.ctx, name); err != nil || !rules.Fair {
		t.Errorf("the group %s has the rules %+v, %v", name, rules, err)
	}
	if _, d := s.takeJob(name); d.OrderKey() != "ready" {
		t.Errorf("the group %s gets the job %q", name, d.OrderKey())
	}
	if list, err := s.Schedules(s.ctx, name); err != nil || len(list) != 1 || !list[0].Paused || list[0].Cron != "0 9 * * mon#1" {
		t.Errorf("the topic %s has the schedules %+v, %v", name, list, err)
	}
}

// wantKindsOfVersion9 fails if the disk of a stopped node lacks a record or a row that format 9 has added. The exception
// is TRACED_HISTORY, which is written only when retention deletes the segment that holds the FORMAT record. The archive
// of a single broker has it.
func (x *node) wantKindsOfVersion9() { x.wantKinds(codec.TypeResult) }

// wantKinds is wantKindsOfVersion9 for a format that stores results in records of the given type.
func (x *node) wantKinds(result codec.Type) {
	x.wantRecordsAndRows([]codec.Type{
		codec.TypeFormat, codec.TypeScheduleControl, codec.TypeTracedAttempts, result, codec.TypeAnswered, codec.TypeTooLate,
	}, []codec.RowKind{
		codec.RowFormat, codec.RowScheduleControl, codec.RowJobDeadline, codec.RowPastAttempts, codec.RowResults, codec.RowRetried,
	})
}

// wantRecordsAndRows fails if the disk of a stopped node lacks one of the given record types or row kinds.
func (x *node) wantRecordsAndRows(records []codec.Type, rows []codec.RowKind) {
	t := x.c.t
	log, err := mmaplog.OpenReader(x.disk, x.dir)
	must(t, err)
	defer log.Close()
	_, err = log.Scan(0, func(r mmaplog.Record) error {
		records = slices.DeleteFunc(records, func(kind codec.Type) bool { return kind == r.Header.Type })
		return nil
	})
	must(t, err)

	store := snapshot.NewStore(x.disk, filepath.Join(x.dir, "snapshots"))
	positions, err := store.List()
	must(t, err)
	for _, position := range positions {
		_, err := store.Read(position, func(found codec.RowKind, _ []byte) error {
			rows = slices.DeleteFunc(rows, func(kind codec.RowKind) bool { return kind == found })
			return nil
		})
		must(t, err)
	}
	if len(records)+len(rows) > 0 {
		t.Errorf("node %s lacks the record types %d and the row kinds %d", x.name, records, rows)
	}
}

func TestDirectoriesOfVersion9(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := openArchive(t, version9, (*node).wantKindsOfVersion9)
		s.wantVersion9("old-")
		s.wantVersion9("new-")

		// A unique job frees its key at its start deadline.
		producer := s.Producer(client.ProducerOptions{})
		for _, want := range []bool{true, false} {
			for _, name := range []string{"old-unique", "new-unique"} {
				if r, err := producer.Send(s.ctx, &client.Message{Topic: name, UniqueKey: "key"}); err != nil || r.Duplicate != want {
					t.Errorf("a send to %s is a duplicate: %t, want %t: %v", name, r.Duplicate, want, err)
				}
			}
			if want {
				time.Sleep(3 * time.Minute)
			}
		}
		s.wantEqualNodes()
	})
}
