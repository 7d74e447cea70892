// Package journaltest runs a journal and its indexes without a broker, for the tests of the packages below the broker.
package journaltest

import (
	"bytes"
	"context"
	"log/slog"
	"os"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/reindex"
	"github.com/leasemq/leasemq/internal/storage/scheduler"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/mmaplog"
)

// SegmentBytes is the size of a segment and of the log's buffer.
const SegmentBytes = 1 << 20

// Clock stands still until Store.Advance moves it.
type Clock struct{ mono time.Duration }

// Mono is the time since the test began.
func (c *Clock) Mono() time.Duration { return c.mono }

// Wall is Mono after a fixed date.
func (c *Clock) Wall() time.Time { return time.Unix(1_700_000_000, 0).Add(c.mono) }

// Store is a data directory with its journal and indexes. Its topics have one queue each.
type Store struct {
	// Options may be changed before Open.
	Options journal.Options
	Clock   Clock
	Logger  *slog.Logger

	Journal *journal.Journal
	Index   *consumequeue.Index
	Mender  *reindex.Mender
	Delayed *scheduler.Scheduler
	// Replayed counts the messages that the last Open replayed, and Lost those that it found damaged.
	Replayed, Lost int

	t testing.TB
}

// New returns a store that is not open yet. It is closed when the test ends.
func New(t testing.TB) *Store {
	s := &Store{t: t, Logger: slog.New(slog.DiscardHandler)}
	s.Options = journal.Options{
		Log: mmaplog.Options{
			Dir: testdir.New(t), IO: mmaplog.IOStaged, SegmentBytes: SegmentBytes, RingBytes: SegmentBytes,
			FS: mmaplog.OS, Logger: s.Logger,
		},
		Clock: &s.Clock, Verify: true, RequireWrite: true,
		Found: func(found *mmaplog.Found, from mmaplog.From) (err error) {
			s.Delayed, err = scheduler.Open(scheduler.Options{
				Dir: testdir.New(t), MaxRuns: 8, FS: mmaplog.OS, Logger: s.Logger, Clock: &s.Clock, Journal: s.Journal,
				Hold: s.Hold, Failed: func() bool { return false }, OnRoom: func() {},
			}, found, from)
			return err
		},
		Replayed: func(r *mmaplog.Record) error {
			if r.Header.Type == codec.TypeMessage {
				s.Replayed++
			}
			return nil
		},
		Sync:   func(context.Context) error { return nil },
		Misfit: func(what string) { t.Errorf("a record does not fit the state: %s", what) },
	}
	return s
}

// Start returns an open store whose journal accepts writes.
func Start(t testing.TB) *Store {
	s := New(t)
	s.Restart()
	return s
}

// Must ends the test if err is not nil.
func (s *Store) Must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

// Open opens the journal without starting it, and builds a new queue index from the log.
func (s *Store) Open() (err error) {
	ctx, indexDir := s.t.Context(), testdir.New(s.t)
	s.Journal, s.Replayed = journal.New(s.Options), 0
	if err := s.Journal.Open(); err != nil {
		s.Journal.Abort()
		return err
	}
	s.Index, err = consumequeue.Open(consumequeue.Options{Dir: indexDir, OnLoad: func() {}})
	s.Must(err)
	st := s.Journal.Unshared().State
	s.Lost, err = reindex.Build(ctx, s.Journal, st, s.Index, s.Logger)
	s.Must(err)
	s.Must(s.Index.FinishRecovery(st.Topics.Ends()))
	s.Must(s.Delayed.FinishReplay(ctx, s.Journal.Log().Recovery().From))
	s.Index.Start()
	s.Mender = reindex.NewMender(ctx, reindex.Options{
		Journal: s.Journal, Index: s.Index, Logger: s.Logger, Visible: s.visible, Copied: s.Copied,
		Sync: func() { s.Hold(func(*journal.Tx) {}) }, Mended: func([]state.QueueName) {},
		Fail: func(err error) { s.t.Error(err) },
	})
	s.t.Cleanup(s.Close)
	return nil
}

// Close checks that the state equals a replay of the log, and closes the store if it is open.
func (s *Store) Close() {
	if s.Mender == nil {
		return
	}
	s.Mender.Stop()
	s.Mender = nil
	var err error
	s.Hold(func(tx *journal.Tx) { err = tx.Check() })
	s.Index.Abort()
	s.Delayed.Index.Close()
	s.Must(s.Journal.Close())
	s.Must(err)
}

// Restart closes the store, opens it and starts its journal.
func (s *Store) Restart() {
	s.t.Helper()
	s.Close()
	s.Must(s.Open())
	s.Must(s.Journal.Start())
}

// Hold runs do under the journal lock.
func (s *Store) Hold(do func(*journal.Tx)) {
	tx := s.Journal.Begin()
	defer func() {
		for _, note := range tx.End() {
			note()
		}
	}()
	s.Index.Poll()
	do(tx)
}

// Write runs write in a Tx.Write and waits until its records are on the disk.
func (s *Store) Write(write func(*journal.Tx)) {
	s.t.Helper()
	var err error
	s.Hold(func(tx *journal.Tx) { _, err = tx.Write(journal.Need{}, write) })
	s.Must(err)
	s.Must(s.Journal.Log().Sync())
}

// Advance lets time pass on all clocks.
func (s *Store) Advance(d time.Duration) {
	s.Hold(func(*journal.Tx) {
		for end := s.Clock.mono + d; s.Clock.mono < end; {
			s.Clock.mono = min(end, s.Clock.mono+journal.MaxStepMs*time.Millisecond)
			s.Journal.Lease.Tick(s.Clock.mono)
		}
	})
}

// CreateTopic creates a topic.
func (s *Store) CreateTopic(id uint32, name string) {
	s.Write(func(tx *journal.Tx) {
		tx.Append(&codec.Topic{Op: codec.OpCreate, ID: id, Queues: 1, Name: []byte(name)})
	})
}

// Send appends n messages of bodyBytes each, at most half a segment in all, and returns their index entries.
func (s *Store) Send(topic uint32, n, bodyBytes int) (entries []consumequeue.Entry) {
	s.t.Helper()
	payload, err := (&codec.Message{Body: bytes.Repeat([]byte{'x'}, bodyBytes)}).Append(nil)
	s.Must(err)
	size := uint32(journal.LeastMessageBytes + len(payload))
	s.Write(func(tx *journal.Tx) {
		slot, _ := tx.State.Topics.WithID(topic)
		for range n {
			m := journal.Message{Payload: payload, CRC: codec.Checksum(0, payload), TagHash: uint64(len(entries) + 1)}
			_, end := tx.AppendMessage(slot, 0, &m)
			entry := consumequeue.Entry{
				Position: end - uint64(size), Size: size, TagHash: m.TagHash, OrderHash: state.OrderHash(payload),
			}
			s.Index.Queue(topic, 0).Append(entry)
			entries = append(entries, entry)
		}
		tx.Publish()
	})
	return entries
}

// Snapshot appends a record, so that the snapshot differs from the one before, and takes a snapshot. It returns the
// snapshot's position.
func (s *Store) Snapshot() uint64 {
	s.t.Helper()
	s.Write((*journal.Tx).AppendClock)
	report, err := s.Journal.Snapshot(s.t.Context())
	s.Must(err)
	return report.Position
}

// Range returns the offsets at which a topic begins and ends.
func (s *Store) Range(topic uint32) (begin, end uint64) {
	begin, end, _ = s.visible(state.QueueName{Topic: topic})
	return begin, end
}

func (s *Store) visible(q state.QueueName) (begin, end uint64, ok bool) {
	s.Hold(func(tx *journal.Tx) {
		var slot uint32
		if slot, ok = tx.State.Topics.QueueSlot(q.Topic, q.Queue); ok {
			begin, end = tx.State.Topics.Queue(slot).Begin, tx.State.Topics.Queue(slot).Next
		}
	})
	return begin, end, ok
}

// Copied returns the index entry of a message's copy, if retention has made one.
func (s *Store) Copied(m state.MessageName) (entry consumequeue.Entry, ok bool) {
	s.Hold(func(tx *journal.Tx) {
		if slot, known := tx.State.Topics.QueueSlot(m.Topic, m.Queue); known {
			entry, ok = tx.State.Topics.CopyAt(slot, m.Offset)
		}
	})
	return entry, ok
}

// Damage inverts one byte of a file.
func (s *Store) Damage(path string, offset int64) {
	s.t.Helper()
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	s.Must(err)
	defer f.Close()
	var b [1]byte
	_, err = f.ReadAt(b[:], offset)
	s.Must(err)
	_, err = f.WriteAt([]byte{^b[0]}, offset)
	s.Must(err)
}
