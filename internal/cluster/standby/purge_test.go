package standby

import (
	"fmt"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/admin/backup"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/mmaplog"
)

// sendAndPurge leaves several segments without a message.
func (s *site) sendAndPurge() {
	s.t.Helper()
	s.send(400)
	must(s.t, admin.PurgeTopic(s.t.Context(), s.Client, "t"))
}

func (s *site) hasDeletedLog() bool { return s.engine.Log().First() > 4*testSegmentBytes }

func TestPurgeWaitsForAStandbyThroughARestart(t *testing.T) {
	simulate(t, func(t *testing.T) {
		source := newSite(t)
		r := newStandby(source)
		r.stop()
		source.sendAndPurge()
		time.Sleep(10 * time.Minute)
		source.crash()
		source.start()
		source.sendAndPurge()
		time.Sleep(45 * time.Minute)
		source.send(3)
		r = startStandby(source, r.dir)
		r.catchUp()
		await(t, "the source has freed the space", source.hasDeletedLog)
		r.catchUp()
		r.stop()
		promoted, _ := promote(t, r.dir)
		wantJobs(t, promoted, 3)
	})
}

func TestPurgeWaitsAnHourAtMost(t *testing.T) {
	simulate(t, func(t *testing.T) {
		source := newSite(t)
		newStandby(source).stop()
		source.sendAndPurge()
		time.Sleep(10 * time.Minute)
		source.stop()
		source.start()
		time.Sleep(52 * time.Minute)
		await(t, "the source has freed the space", source.hasDeletedLog)
	})
}

func TestSizeLimitOverridesAStandby(t *testing.T) {
	simulate(t, func(t *testing.T) {
		source := newSite(t, func(o *broker.Options) { o.Retention.Bytes = 3 * testSegmentBytes })
		newStandby(source).stop()
		source.sendAndPurge()
		await(t, "the source has freed the space", source.hasDeletedLog)
	})
}

func TestTopicLimitWaitsForAStandby(t *testing.T) {
	simulate(t, func(t *testing.T) {
		source := newSite(t)
		must(t, source.CreateTopicWith(t.Context(), "t", client.TopicOptions{Queues: 1, MaxAge: 10 * time.Second}))
		r := newStandby(source)
		r.stop()
		source.send(400)
		time.Sleep(10 * time.Minute)
		startStandby(source, r.dir).catchUp()
		await(t, "the source has freed the space", source.hasDeletedLog)
	})
}

// smallDisk is a disk that only the log fills.
type smallDisk struct {
	mmaplog.FS
	dir   string
	bytes int64
}

func (d smallDisk) Space(string) (free, total int64, _ error) {
	segments, _ := d.ReadDir(filepath.Join(d.dir, "log")) // the first start has yet to create it
	return d.bytes - int64(len(segments))*testSegmentBytes, d.bytes, nil
}

func TestAbsentStandbyFillsNoDisk(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const diskBytes = 8 << 20
		source := newSite(t, func(o *broker.Options) { o.Internal.FS, o.Watermark = smallDisk{mmaplog.OS, o.Dir, diskBytes}, 90 })
		newStandby(source).stop()
		for source.engine.Log().Appended() < diskBytes {
			source.sendAndPurge()
			time.Sleep(time.Minute)
			if kept := source.engine.Log().Appended() - source.engine.Log().First(); kept > diskBytes/2 {
				t.Fatalf("the source keeps %d bytes of log", kept)
			}
		}
	})
}

func TestFinishedJobsOfTenTimesTheDiskStopNoSenderStandbyOrBackup(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const diskBytes, jobBytes, jobsPerRound = 64 * testSegmentBytes, 8 << 10, 8
		onSmallDisk := func(o *broker.Options) { o.Internal.FS = smallDisk{mmaplog.OS, o.Dir, diskBytes} }
		source, saved := newSite(t, onSmallDisk), testdir.New(t)
		standby := startStandby(source, testdir.New(t), onSmallDisk)
		standby.catchUp()
		producer := source.Producer(client.ProducerOptions{Create: true, Compression: client.CompressNone})
		send := func() {
			for range jobsPerRound {
				_, err := producer.Send(t.Context(), &client.Message{Topic: "t", Body: make([]byte, jobBytes)})
				must(t, err)
			}
		}
		for round := range 10 * diskBytes / jobBytes / jobsPerRound {
			send()
			source.work(jobsPerRound)
			time.Sleep(250 * time.Millisecond)
			if why := source.engine.SendsRefused(); why != "" {
				t.Fatalf("after round %d: %s", round, why)
			}
			if round%100 == 0 { // the previous backup ends in log that is gone
				_, err := backup.ToDirectory(t.Context(), source.Client, saved, backup.Options{})
				must(t, err)
			}
		}
		send()
		_, err := backup.ToDirectory(t.Context(), source.Client, saved, backup.Options{})
		must(t, err)
		standby.catchUp()
		standby.stop()
		source.stop()
		promoted, _ := promote(t, standby.dir)
		wantJobs(t, promoted, jobsPerRound)
		restored := filepath.Join(testdir.New(t), "data")
		_, err = backup.FromDirectory(t.Context(), saved, restored, nil, backup.ReplaceOriginal)
		must(t, err)
		wantJobs(t, startSite(t, restored), jobsPerRound)
	})
}

// A deletion needs two snapshots, and those of a large state are ten seconds apart. A burst must not wait for them.
func TestBurstAfterAPurgeIsNotRefusedForAnAbsentStandby(t *testing.T) {
	for name, hasStandby := range map[string]bool{"without a standby": false, "with one": true} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T) {
				const diskBytes = 8 << 20
				source := newSite(t, func(o *broker.Options) {
					o.Internal.FS, o.Watermark, o.SnapshotBytes = smallDisk{mmaplog.OS, o.Dir, diskBytes}, 90, 1<<30
				})
				if hasStandby {
					newStandby(source).stop()
				}
				source.enlargeState()
				source.send(2000)
				must(t, admin.PurgeTopic(t.Context(), source.Client, "t"))
				time.Sleep(time.Minute)
				for range 50 {
					source.send(100)
					time.Sleep(20 * time.Millisecond)
				}
			})
		})
	}
}

func TestLimitOfATopicCausesNoSnapshotsWhileAStandbyIsAbsent(t *testing.T) {
	simulate(t, func(t *testing.T) {
		source := newSite(t, func(o *broker.Options) { o.SnapshotBytes = 1 << 30 })
		newStandby(source).stop()
		source.send(400)
		must(t, source.CreateTopicWith(t.Context(), "capped", client.TopicOptions{Queues: 1, MaxAge: time.Second}))
		before, producer := source.snapshotsTaken(), source.Producer(client.ProducerOptions{})
		for range 10 {
			_, err := producer.Send(t.Context(), &client.Message{Topic: "capped", Body: []byte("job")})
			must(t, err)
			source.send(100)
			time.Sleep(15 * time.Second)
		}
		if n := source.snapshotsTaken() - before; n > 2 {
			t.Errorf("the source has taken %d snapshots", n)
		}
	})
}

func (s *site) snapshotsTaken() uint64 {
	s.t.Helper()
	stats, err := admin.Stats(s.t.Context(), s.Client)
	must(s.t, err)
	return stats[slices.IndexFunc(stats, func(x admin.Stat) bool { return x.Name == "snapshots_taken" })].Value
}

// enlargeState makes the snapshots large, with queues that hold no message.
func (s *site) enlargeState() {
	s.t.Helper()
	for i := range 200 {
		must(s.t, s.CreateTopicWith(s.t.Context(), fmt.Sprint("empty", i), client.TopicOptions{Queues: 256}))
	}
}
