package journal_test

import (
	"context"
	"errors"
	"os"
	"testing"
	"time"

	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/testing/journaltest"
)

const topic = 1

func startWithTopic(t *testing.T) *journaltest.Store {
	s := journaltest.Start(t)
	s.CreateTopic(topic, "jobs")
	return s
}

func hash(s *journaltest.Store) (h state.Hash) {
	s.Hold(func(tx *journal.Tx) { h = tx.State.Hash() })
	return h
}

func TestOpenRestoresTheState(t *testing.T) {
	for name, x := range map[string]struct{ damaged, replayed int }{
		"from the newest snapshot":            {0, 1},
		"from the older snapshot":             {1, 3},
		"from the log when both are unusable": {2, 7},
	} {
		t.Run(name, func(t *testing.T) {
			s := startWithTopic(t)
			s.Send(topic, 4, 10)
			older := s.Snapshot()
			s.Send(topic, 2, 10)
			newest := s.Snapshot()
			s.Send(topic, 1, 10)
			want := hash(s)
			s.Close()
			for _, position := range []uint64{newest, older}[:x.damaged] {
				s.Damage(s.Journal.SnapshotPath(position), 100)
			}
			s.Must(s.Open())
			if got := hash(s); got != want || s.Replayed != x.replayed {
				t.Errorf("state %x after %d replayed messages, want %x after %d", got, s.Replayed, want, x.replayed)
			}
		})
	}
}

func TestOpenRefusesALogWhoseStartNoSnapshotCovers(t *testing.T) {
	s := startWithTopic(t)
	for range 3 {
		s.Send(topic, 40, 10_000)
	}
	log := s.Journal.Log()
	_, _, err := log.RemoveBefore(log.SegmentEnd(log.First()))
	s.Must(err)
	s.Close()
	if _, ok := errors.AsType[*journal.UncoveredError](s.Open()); !ok {
		t.Error("Open did not return an UncoveredError")
	}
}

func TestTwoSnapshotsPinTheLog(t *testing.T) {
	s := startWithTopic(t)
	j, position := s.Journal, s.Send(topic, 1, 10)[0].Position
	first := s.Snapshot()
	if _, ok := j.Pinned(); ok || j.Covered(position) {
		t.Error("a single snapshot allows log to be deleted")
	}
	second := s.Snapshot()
	if pinned, ok := j.Pinned(); !ok || pinned != first-clockBytes || !j.Covered(position) || j.Covered(first) {
		t.Errorf("pinned at %d (%t), want the last record before the older snapshot at %d", pinned, ok, first)
	}
	s.Snapshot()
	if _, err := os.Stat(j.SnapshotPath(first)); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the oldest of three snapshots was not deleted: %v", err)
	}
	s.Damage(j.SnapshotPath(second), 100)
	if _, ok := j.Pinned(); ok || j.Covered(position) {
		t.Error("a damaged snapshot allows log to be deleted")
	}
}

func TestSnapshotIsNotPublishedWithoutItsIndexes(t *testing.T) {
	s, failure := journaltest.New(t), errors.New("the index cannot be written")
	s.Options.Sync = func(context.Context) error { return failure }
	s.Restart()
	if _, err := s.Journal.Snapshot(t.Context()); !errors.Is(err, failure) {
		t.Errorf("got %v, want %v", err, failure)
	}
	s.Restart()
	if position, _ := s.Journal.Newest(); position != 0 {
		t.Errorf("a snapshot at %d was published", position)
	}
}

func TestEveryStartBeginsAHigherEpoch(t *testing.T) {
	s := journaltest.Start(t)
	last := s.Journal.Unshared().State.Epoch
	for range 2 {
		s.Restart() // the wall clock has not moved
		epoch := s.Journal.Unshared().State.Epoch
		if epoch <= last {
			t.Errorf("epoch %d follows epoch %d", epoch, last)
		}
		last = epoch
	}
}

func TestLeaseClockSkipsStallsAndDowntime(t *testing.T) {
	s := journaltest.Start(t)
	s.Advance(time.Minute)
	s.Write((*journal.Tx).AppendClock)
	s.Advance(time.Hour) // no record holds this hour
	s.Restart()
	if got := s.Journal.Lease.Now(); got != 60_000 {
		t.Errorf("the lease clock resumes at %d ms, want the last stamp, 60000", got)
	}
	if got := s.Journal.Lease.Tick(s.Clock.Mono() + time.Hour); got != 60_000+journal.MaxStepMs {
		t.Errorf("a stall of an hour moved the lease clock by %d ms, want %d", got-60_000, journal.MaxStepMs)
	}
}
