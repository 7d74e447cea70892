package standby

import (
	"context"
	"errors"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/admin/backup"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/protocol"
)

// backUp makes a backup, and returns a function that starts a broker on a restored copy.
func (s *site) backUp(option backup.RestoreOption) (restore func() *site) {
	saved := testdir.New(s.t)
	_, err := backup.ToDirectory(s.t.Context(), s.Client, saved, backup.Options{})
	must(s.t, err)
	return func() *site {
		data := filepath.Join(testdir.New(s.t), "data")
		_, err = backup.FromDirectory(s.t.Context(), saved, data, nil, option)
		must(s.t, err)
		return startSite(s.t, data)
	}
}

func (s *site) cancelMove(force bool) error {
	return Move(s.t.Context(), s.Client, protocol.MoveRequest{Cancel: true, Force: force})
}

func TestClientReturnsToOldDataOnlyOnPurpose(t *testing.T) {
	simulate(t, func(t *testing.T) {
		old, dns := newSite(t), new(name)
		dns.Store(old)
		c, r := dns.dial(t), newStandby(old)
		restoreOld := old.backUp(backup.ReplaceOriginal)
		old.crash()
		r.stop()
		promoted, _ := promote(t, r.dir)
		dns.Store(promoted)
		must(t, trySend(t, c, time.Minute))
		restorePromoted := promoted.backUp(backup.ReplaceOriginal)

		old.start()
		promoted.stop()
		restored := restoreOld()
		for _, former := range []*site{old, restored} {
			dns.Store(former)
			time.Sleep(time.Hour)
			if err := c.Ping(t.Context()); err == nil || !strings.Contains(err.Error(), "a promoted standby has replaced it") {
				t.Fatalf("a ping at the old site: %v", err)
			}
		}

		sameSite := restorePromoted()
		dns.Store(sameSite)
		must(t, trySend(t, c, time.Minute))

		sameSite.stop()
		dns.Store(restored)
		must(t, restored.cancelMove(true))
		must(t, trySend(t, c, time.Minute))
	})
}

func TestRestoredBackupOfAMovedSourceStaysMoved(t *testing.T) {
	simulate(t, func(t *testing.T) {
		source := newSite(t)
		newStandby(source)
		source.move()
		restored := source.backUp(backup.ReplaceOriginal)()
		if err := trySend(t, restored.Client, 10*time.Second); err == nil {
			t.Fatal("the restored broker has confirmed a send")
		}
		must(t, restored.cancelMove(true))
		restored.send(1)
	})
}

func TestTestSystemFromTheBackupOfAMovedSourceServes(t *testing.T) {
	simulate(t, func(t *testing.T) {
		source := newSite(t)
		newStandby(source)
		source.move()
		restored := source.backUp(backup.NewIdentity)()
		must(t, trySend(t, restored.Client, 10*time.Second))
	})
}

func TestCopyOfAStandbyCannotConsentForTheOriginal(t *testing.T) {
	simulate(t, func(t *testing.T) {
		source := newSite(t)
		r := newStandby(source)
		source.move()
		r.stop()
		startStandby(source, copyTree(t, r.dir)).catchUp()
		if err := source.cancelMove(false); !errors.Is(err, client.ErrInvalid) {
			t.Errorf("a cancellation while the original is stopped: %v", err)
		}
	})
}

func TestSecondStandbyWithdrawsItsClaimWhenItMeetsThePromotedOne(t *testing.T) {
	simulate(t, func(t *testing.T) {
		source := newSite(t)
		first, second := newStandby(source), newStandby(source)
		must(t, Move(t.Context(), source.Client, protocol.MoveRequest{}))
		await(t, "both are complete", func() bool { return source.stat("standbys_complete") == 2 })
		first.stop()
		source.stop()
		source.start() // which appends records that the first standby lacks
		second.catchUp()
		second.stop()
		promoted, _ := promote(t, first.dir)
		promoted.send(5)
		startStandby(promoted, second.dir).failsWith("lacks the standby's last record")
		if mark, err := readMark(second.dir); err != nil || mark.Final != 0 {
			t.Errorf("the mark is %+v: %v", mark, err)
		}
	})
}

// longJob is a job of a group with sessions of 10 seconds, whose handler runs until it is cancelled.
type longJob struct{ starts, cancelled atomic.Int32 }

func startLongJob(t *testing.T, s *site, dns *name) *longJob {
	dns.Store(s)
	must(t, s.CreateGroupWith(t.Context(), "g", client.GroupOptions{SessionTimeout: 10 * time.Second}))
	s.send(1)
	job, ended := new(longJob), make(chan struct{})
	consumer := dns.dial(t).Consumer("g", "t", client.ConsumerOptions{Invisible: 2 * time.Hour})
	go func() {
		defer close(ended)
		_ = consumer.Run(t.Context(), func(ctx context.Context, _ *client.Delivery) error {
			job.starts.Add(1)
			<-ctx.Done()
			job.cancelled.Add(1)
			return ctx.Err()
		})
	}()
	t.Cleanup(func() { <-ended })
	await(t, "the job runs", func() bool { return job.starts.Load() == 1 })
	return job
}

func TestWorkerKeepsItsJobInAnOutageOnlyIfNoStandbyCanTakeOver(t *testing.T) {
	for what, x := range map[string]struct {
		outage   func(source *site)
		keepsJob bool
	}{
		"a crash without a standby": {(*site).crash, true},
		"a crash":                   {func(s *site) { s.gainStandby(); s.crash() }, false},
		"an announced shutdown":     {func(s *site) { s.gainStandby(); s.shutDown() }, true},
		"a shutdown after a move":   {func(s *site) { s.gainStandby(); s.move(); s.shutDown() }, false},
		"a crash long after the standby has gone": {func(s *site) {
			newStandby(s).stop()
			time.Sleep(61 * time.Minute)
			s.crash()
		}, true},
	} {
		t.Run(what, func(t *testing.T) {
			simulate(t, func(t *testing.T) {
				source := newSite(t)
				job := startLongJob(t, source, new(name))
				x.outage(source)
				time.Sleep(25 * time.Second) // the timeout, and the grace after a move
				if keepsJob := job.cancelled.Load() == 0; keepsJob != x.keepsJob {
					t.Errorf("the worker has kept its job: %v", keepsJob)
				}
			})
		})
	}
}

// gainStandby returns when the workers have had a heartbeat since a standby has begun to follow.
func (s *site) gainStandby() {
	newStandby(s)
	time.Sleep(5 * time.Second)
}

// shutDown is stop with an announcement.
func (s *site) shutDown() {
	s.server.Load().Drain()
	time.Sleep(time.Second)
	s.stop()
}

func TestJobWithAShortSessionSurvivesTheFifteenSecondsOfAMove(t *testing.T) {
	simulate(t, func(t *testing.T) {
		source, dns := newSite(t), new(name)
		job, r := startLongJob(t, source, dns), newStandby(source)
		source.move()
		movedAt := time.Now()
		r.stop()
		promoted, _ := promote(t, r.dir)
		promoted.stop() // the grace outlasts a restart
		promoted.start()
		time.Sleep(15*time.Second - time.Since(movedAt))
		dns.Store(promoted)
		time.Sleep(time.Minute)
		if job.starts.Load() != 1 || job.cancelled.Load() != 0 {
			t.Errorf("the job has started %d times, and was cancelled %d times", job.starts.Load(), job.cancelled.Load())
		}
	})
}
