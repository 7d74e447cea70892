package standby

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/admin/backup"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

func TestPromotedStandbyHasMessagesAcksLeasesAndSteps(t *testing.T) {
	simulate(t, func(t *testing.T) {
		source := newSite(t)
		source.send(100)
		r := newStandby(source)
		source.send(200)
		source.work(120)
		_, leased := source.pop(5)
		_, _, err := clienthook.Of(leased[0]).ChangeSteps(t.Context(), []plumbing.StepChange{{Op: protocol.SaveValue, Name: "charge", Value: []byte("1")}})
		must(t, err)
		r.catchUp()
		source.crash()
		r.stop()

		if _, err := broker.Open(engineOptions(r.dir)); err == nil || !strings.Contains(err.Error(), "standby promote") {
			t.Fatalf("a broker on the standby's directory: %v", err)
		}
		promoted, mark := promote(t, r.dir)
		if mark.Final != 0 {
			t.Error("the copy of a lost source counts as complete")
		}
		if n := promoted.stat("leases"); n != 5 {
			t.Errorf("%d leases have carried over, want 5", n)
		}
		steps, err := promoted.ListSteps(t.Context(), client.StepsOptions{Group: "g", Topic: "t", Queue: leased[0].Queue, Offset: leased[0].Offset})
		if err != nil || len(steps.Steps) != 1 || steps.Steps[0].Name != "charge" {
			t.Errorf("the steps are %+v: %v", steps, err)
		}
		if found := promoted.engine.Log().Recovery(); found.Records > 0 {
			t.Errorf("the take-over has read %d records", found.Records)
		}
		jobs := promoted.work(1000)
		if len(jobs) != 175 || jobs[0].Token <= leased[4].Token {
			t.Errorf("%d jobs, want 175; token %d after %d", len(jobs), jobs[0].Token, leased[4].Token)
		}
	})
}

func TestTokensExceedThoseOfAStartThatTheStandbyHasNotSeen(t *testing.T) {
	simulate(t, func(t *testing.T) {
		source := newSite(t)
		source.send(2)
		r := newStandby(source)
		r.stop()
		time.Sleep(time.Minute)
		for range 2 { // in the same second
			source.stop()
			source.start()
		}
		unseen := source.work(2)[1]
		source.crash()
		promoted, _ := promote(t, r.dir)
		if d := promoted.work(1)[0]; d.Token <= unseen.Token {
			t.Errorf("token %d after %d", d.Token, unseen.Token)
		}
	})
}

func TestFollowsThroughRestartsOfBothSides(t *testing.T) {
	simulate(t, func(t *testing.T) {
		source := newSite(t)
		source.stop()
		r := startStandby(source, testdir.New(t))
		time.Sleep(time.Minute)
		source.start()
		for i := range 10 {
			source.send(30)
			r.catchUp()
			if i > 0 && strings.Contains(r.log.String(), "first copy") {
				t.Fatal("the standby has copied the source again")
			}
			r.stop()
			if source.send(5); i%2 == 0 {
				source.stop()
			} else {
				source.crash()
			}
			r = startStandby(source, r.dir)
			time.Sleep(time.Second)
			source.start()
		}
		r.catchUp()
		r.stop()
		promoted, _ := promote(t, r.dir)
		wantJobs(t, promoted, 350)
	})
}

func TestKilledStandbyContinuesWithoutANewCopy(t *testing.T) {
	simulate(t, func(t *testing.T) {
		source := newSite(t)
		r := newStandby(source)
		for range 10 {
			source.send(25)
			time.Sleep(minPause)
			synctest.Wait()
			killed := copyTree(t, r.dir)
			r.stop()
			r = startStandby(source, killed)
			if r.catchUp(); strings.Contains(r.log.String(), "first copy") {
				t.Fatal("the standby has copied the source again")
			}
		}
		r.stop()
		promoted, _ := promote(t, r.dir)
		wantJobs(t, promoted, 250)
	})
}

func TestInterruptedFirstCopyResumesAndIsNoBackup(t *testing.T) {
	simulate(t, func(t *testing.T) {
		source := newSite(t)
		source.send(400)
		dir := testdir.New(t)
		c, err := source.dial(t.Context())
		must(t, err)
		defer c.Close()
		ctx, interrupt := context.WithCancel(t.Context())
		defer interrupt()
		must(t, Mark{}.write(dir))
		_, err = backup.CopySeed(ctx, c, dir, backup.Options{Progress: func(p backup.Progress) {
			if p.AllBytes > 0 && p.Bytes > p.AllBytes*3/4 {
				interrupt()
			}
		}})
		if !errors.Is(err, context.Canceled) {
			t.Fatalf("the interrupted copy: %v", err)
		}
		if _, err := OpenStopped(dir); err == nil || !strings.Contains(err.Error(), "first copy") {
			t.Errorf("the promotion of an incomplete copy: %v", err)
		}
		const segment = "log/00000000000000000000.log"
		before, err := os.Stat(filepath.Join(dir, "first-copy", segment))
		must(t, err)

		r := startStandby(source, dir)
		r.catchUp()
		r.stop()
		after, err := os.Stat(filepath.Join(dir, segment))
		if must(t, err); !os.SameFile(before, after) || !before.ModTime().Equal(after.ModTime()) {
			t.Error("the first segment was copied twice")
		}
		if !strings.Contains(r.log.String(), "percent=") {
			t.Error("the copy shows no progress")
		}
		if source.stat("backup_completed_at_ms") != 0 {
			t.Error("the first copy counts as a backup")
		}
		promoted, _ := promote(t, dir)
		wantJobs(t, promoted, 400)
	})
}

func TestStopsWithItsDataWhenTheSourceDoesNotContinueIt(t *testing.T) {
	for says, change := range map[string]func(source *site, older string){
		"the source has lost its data": func(source *site, _ string) {
			source.stop()
			source.options.Dir = testdir.New(source.t)
			source.start()
		},
		"it was restored or repaired": func(source *site, older string) {
			source.stop()
			source.options.Dir = older
			source.start()
			source.send(100) // its log is longer than the standby's again
		},
		"the source has deleted records": func(source *site, _ string) {
			source.engine.Adjust(broker.Adjustable{Retention: broker.Retention{HardBytes: 128 << 10}, SnapshotBytes: 64 << 10})
			end := source.engine.Log().Appended()
			await(source.t, "retention has passed the standby", func() bool {
				source.send(20)
				time.Sleep(time.Second)
				return source.engine.Log().First() > end
			})
		},
	} {
		t.Run(says, func(t *testing.T) {
			simulate(t, func(t *testing.T) {
				source := newSite(t)
				source.send(10)
				source.stop()
				older := copyTree(t, source.options.Dir)
				source.start()
				source.send(40)
				r := newStandby(source)
				r.stop()
				change(source, older)
				startStandby(source, r.dir).failsWith(says)
				promoted, _ := promote(t, r.dir)
				wantJobs(t, promoted, 50)
			})
		})
	}
}

func TestStopsAtADamagedRecordOfTheSource(t *testing.T) {
	simulate(t, func(t *testing.T) {
		source := newSite(t)
		source.send(10)
		r := newStandby(source)
		r.stop()
		damaged := source.engine.Log().Appended() + codec.HeaderBytes + 200
		source.send(5)
		source.stop()
		f, err := os.OpenFile(mmaplog.SegmentPath(source.options.Dir, 0), os.O_WRONLY, 0)
		must(t, err)
		_, err = f.WriteAt([]byte("damage"), int64(damaged))
		must(t, errors.Join(err, f.Close()))
		source.start()
		startStandby(source, r.dir).failsWith("the broker's log is damaged")
		promoted, _ := promote(t, r.dir)
		wantJobs(t, promoted, 10)
	})
}

func TestRefusesADirectoryWithOtherData(t *testing.T) {
	simulate(t, func(t *testing.T) {
		source, other := newSite(t), newSite(t)
		other.send(3)
		other.stop()
		startStandby(source, other.options.Dir).failsWith("a new standby needs an empty directory")
		other.start()
		wantJobs(t, other, 3)
	})
}

func TestFollowsARecordThatIsLargerThanAnAnswer(t *testing.T) {
	simulate(t, func(t *testing.T) {
		large := func(o *broker.Options) { o.SegmentBytes, o.RingBytes = 8<<20, 32<<20 }
		source := newSite(t, large)
		r := newStandby(source)
		body := make([]byte, protocol.MaxBodyBytes-64)
		rand.Read(body)
		for range 2 { // the second one begins a new segment
			_, err := source.Producer(client.ProducerOptions{Create: true}).Send(t.Context(), &client.Message{Topic: "t", Body: body})
			must(t, err)
		}
		r.catchUp()
		r.stop()
		promoted, _ := promote(t, r.dir, large)
		jobs := promoted.work(3)
		for _, d := range jobs {
			if got, err := d.Body(); err != nil || !bytes.Equal(got, body) {
				t.Errorf("the body differs: %v", err)
			}
		}
		if len(jobs) != 2 {
			t.Errorf("%d jobs, want 2", len(jobs))
		}
	})
}

func TestDeletesTheSegmentsThatTheSourceHasDeleted(t *testing.T) {
	simulate(t, func(t *testing.T) {
		source := newSite(t, func(o *broker.Options) { o.Retention.Bytes = 256 << 10 })
		r := newStandby(source)
		await(t, "the standby has deleted its first segment", func() bool {
			source.send(40)
			source.work(40)
			r.catchUp()
			_, err := os.Stat(mmaplog.SegmentPath(r.dir, 0))
			return err != nil
		})
		source.send(7)
		r.catchUp()
		r.stop()
		promoted, _ := promote(t, r.dir)
		wantJobs(t, promoted, 7)
	})
}

func TestSilentLinkShowsAsLagOnBothSidesAndLosesNothing(t *testing.T) {
	simulate(t, func(t *testing.T) {
		source := newSite(t)
		r := newStandby(source)
		time.Sleep(time.Minute)
		if code, body := r.get("/readyz"); code != http.StatusOK || source.stat("standbys_current") != 1 {
			t.Errorf("the standby of an idle source answers %d %s", code, body)
		}
		source.server.Load().Hold(brokertest.ToClients, protocol.OpFollowLog)
		source.send(200)
		time.Sleep(30 * time.Second)
		code, body := r.get("/readyz")
		_, metrics := r.get("/metrics")
		var lagS float64
		_, value, _ := strings.Cut(metrics, "\nleasemq_standby_lag_seconds ")
		if fmt.Sscan(value, &lagS); code != http.StatusServiceUnavailable || lagS < 30 || lagS > 32 {
			t.Errorf("after 30 s of silence: %d %s%s", code, body, metrics)
		}
		if bytes := source.stat("standby_lag_bytes"); bytes < 200_000 || source.stat("standbys_current") != 0 {
			t.Errorf("the source reports a lag of %d ms and %d bytes", source.stat("standby_lag_ms"), bytes)
		}
		source.server.Load().Pass(brokertest.ToClients, protocol.OpFollowLog)
		r.catchUp()
		r.stop()
		promoted, _ := promote(t, r.dir)
		wantJobs(t, promoted, 200)
	})
}

// fillingDisk refuses new segments once it is full.
type fillingDisk struct {
	mmaplog.FS
	full atomic.Bool
}

func (d *fillingDisk) OpenFile(name string, flag int, perm os.FileMode) (mmaplog.File, error) {
	if d.full.Load() && flag&os.O_CREATE != 0 {
		return nil, &os.PathError{Op: "open", Path: name, Err: syscall.ENOSPC}
	}
	return d.FS.OpenFile(name, flag, perm)
}

func TestFullDiskStopsOnlyTheStandby(t *testing.T) {
	simulate(t, func(t *testing.T) {
		source, disk := newSite(t), &fillingDisk{FS: mmaplog.OS}
		r := startStandby(source, testdir.New(t), func(o *broker.Options) { o.Internal.FS = disk })
		r.catchUp()
		disk.full.Store(true)
		source.send(300)
		r.failsWith("is full")
		r = startStandby(source, r.dir)
		r.catchUp()
		r.stop()
		promoted, _ := promote(t, r.dir)
		wantJobs(t, promoted, 300)
	})
}

func TestMoveLosesNothingAndKeepsLeases(t *testing.T) {
	simulate(t, func(t *testing.T) {
		source := newSite(t, func(o *broker.Options) { o.Fsync = mmaplog.SyncInterval })
		if err := Move(t.Context(), source.Client, protocol.MoveRequest{}); !errors.Is(err, client.ErrInvalid) {
			t.Fatalf("a move without a standby: %v", err)
		}
		r := newStandby(source)
		source.send(50)
		session, leased := source.pop(1)
		source.move()

		if err := plumbing.PrepareStop(t.Context(), source.Client, 0); !errors.Is(err, client.ErrInvalid) {
			t.Errorf("the end of the drain after the move: %v", err)
		}
		if err := source.CreateTopicWith(t.Context(), "late", client.TopicOptions{Queues: 1}); !errors.Is(err, client.ErrDraining) {
			t.Errorf("a change after the move: %v", err)
		}
		brief, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := session.Ack(brief, leased[0]); err == nil {
			t.Error("the broker has confirmed an ack after the move")
		}
		source.crash()
		r.stop()
		promoted, mark := promote(t, r.dir)
		if mark.Final == 0 || promoted.stat("leases") != 1 {
			t.Errorf("the mark is %+v, and %d leases have carried over", mark, promoted.stat("leases"))
		}
		wantJobs(t, promoted, 49)

		// The way back.
		promoted.send(20)
		back := newStandby(promoted)
		back.stop()
		old, _ := promote(t, back.dir)
		wantJobs(t, old, 20)
	})
}

func TestMoveToAStoppedStandbyIsRefused(t *testing.T) {
	simulate(t, func(t *testing.T) {
		source := newSite(t)
		r := newStandby(source)
		r.stop()
		time.Sleep(10 * time.Second)
		if err := Move(t.Context(), source.Client, protocol.MoveRequest{}); !errors.Is(err, client.ErrInvalid) {
			t.Errorf("a move to a stopped standby: %v", err)
		}
		source.send(1)
	})
}
