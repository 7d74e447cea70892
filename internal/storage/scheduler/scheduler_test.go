package scheduler

import (
	"context"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// testClock stands still until a test moves it.
type testClock struct{ mono time.Duration }

func (c *testClock) Mono() time.Duration { return c.mono }
func (c *testClock) Wall() time.Time     { return time.Unix(1_700_000_000, 0).Add(c.mono) }

// rig is a scheduler on a journal, without a broker.
type rig struct {
	*Scheduler
	t       *testing.T
	clock   testClock
	full    bool // the disk is full
	visible []string
}

const topicID = 1

func newRig(t *testing.T) *rig {
	r := &rig{t: t}
	o := Options{Dir: filepath.Join(t.TempDir(), "delay"), MaxRuns: 8, FS: mmaplog.OS, Logger: slog.New(slog.DiscardHandler), Clock: &r.clock}
	o.Hold = func(do func(tx *journal.Tx)) {
		tx := o.Journal.Begin()
		do(tx)
		for _, note := range tx.End() {
			note()
		}
	}
	o.DiskFor = func(int, bool) bool { return !r.full }
	o.Failed, o.OnRoom = func() bool { return false }, func() {}
	o.Journal = journal.New(journal.Options{
		Log:   mmaplog.Options{Dir: t.TempDir(), IO: mmaplog.IOStaged, SegmentBytes: 1 << 20, RingBytes: 1 << 20, FS: mmaplog.OS, Logger: o.Logger},
		Clock: &r.clock,
		Found: func(found *mmaplog.Found, from mmaplog.From) (err error) {
			r.Scheduler, err = Open(o, found, from)
			return err
		},
		Replayed: func(record *mmaplog.Record) error { return nil },
		Sync:     func(context.Context) error { return nil },
		Misfit:   func(what string) { t.Error("a record does not fit the state: ", what) },
	})
	if err := o.Journal.Open(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		r.Index.Close()
		if err := o.Journal.Close(); err != nil {
			t.Error(err)
		}
	})
	if err := r.FinishReplay(t.Context(), 0); err != nil {
		t.Fatal(err)
	}
	if err := o.Journal.Start(); err != nil {
		t.Fatal(err)
	}
	o.Hold(func(tx *journal.Tx) {
		tx.Append(&codec.Topic{Op: codec.OpCreate, ID: topicID, Queues: 1, Name: []byte("jobs")})
		tx.State.Delivered = func(_ *codec.Header, run *codec.FireRun, entries []codec.FireEntry) error {
			for i := range entries {
				r.visible = append(r.visible, fmt.Sprintf("%d:%d", run.Offset+uint64(i), entries[i].TagHash))
			}
			return nil
		}
	})
	return r
}

// send sends a message with a tag hash of its own, which becomes visible after d.
func (r *rig) send(tagHash uint64, d time.Duration) protocol.DelayRef {
	r.t.Helper()
	payload, err := (&codec.Message{Body: []byte("x")}).Append(nil)
	if err != nil {
		r.t.Fatal(err)
	}
	place := codec.DelayedPlace{Topic: topicID, TagHash: tagHash}
	r.o.Hold(func(tx *journal.Tx) {
		place.DueMs, _ = r.Due(place.Kind, d.Milliseconds())
		slot, _ := tx.State.Topics.WithID(topicID)
		r.Append(tx, slot, &place, &journal.Message{Payload: payload, CRC: codec.Checksum(0, payload), TagHash: tagHash}, state.OrderHash(payload))
	})
	return protocol.DelayRef{Handle: uint64(place.Handle()), MessageID: place.ID}
}

// want advances the clock by d, fires the due messages, and compares the visible ones, written as OFFSET:TAGHASH.
func (r *rig) want(d time.Duration, visible ...string) {
	r.t.Helper()
	r.clock.mono += d
	r.FireDue()
	if !slices.Equal(r.visible, visible) {
		r.t.Errorf("visible are %q, want %q", r.visible, visible)
	}
	r.visible = nil
}

// Messages become visible in order of due time, except for one that is recalled and one that is rescheduled.
func TestMessagesBecomeVisibleWithoutABroker(t *testing.T) {
	r := newRig(t)
	r.send(1, 3*time.Second)
	r.send(2, time.Second)
	back, moved := r.send(3, 2*time.Second), r.send(4, 2*time.Second)
	if err := r.j.Log().SyncTo(t.Context(), r.j.Log().Appended()); err != nil { // Recall reads the record from the log
		t.Fatal(err)
	}
	if rows, _, err := r.List(t.Context(), topicID, ListPlace{}, 10); err != nil || len(rows) != 4 || rows[0].DueMs >= rows[1].DueMs || rows[1].DueMs > rows[3].DueMs {
		t.Fatalf("%d messages are listed: %+v, %v", len(rows), rows, err)
	}
	if res := r.Recall(t.Context(), topicID, []protocol.DelayRef{back}); res[0].Status != protocol.OK {
		t.Fatalf("recall: %+v", res)
	}
	again := protocol.RescheduleEntry{Handle: moved.Handle, MessageID: moved.MessageID, DeliverAt: 10_000}
	if res := r.Reschedule(t.Context(), topicID, []protocol.RescheduleEntry{again}); res[0].Status != protocol.OK {
		t.Fatalf("reschedule: %+v", res)
	}
	r.want(999 * time.Millisecond)
	r.want(2*time.Millisecond, "0:2")
	r.want(5*time.Second, "1:1")
	r.want(5*time.Second, "2:4")
}

// On a full disk, a due message stays pending until there is room.
func TestNothingBecomesVisibleOnAFullDisk(t *testing.T) {
	r := newRig(t)
	r.send(1, time.Second)
	r.full = true
	r.want(2 * time.Second)
	r.full = false
	r.want(0, "0:1")
}
