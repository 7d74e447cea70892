package journal_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/testing/journaltest"
	"github.com/leasemq/leasemq/protocol"
)

// clockBytes is the size of the record that AppendClock appends.
const clockBytes = codec.HeaderBytes

// try writes one record and returns the refusal, if any. It checks what Write guarantees in either case.
func try(t *testing.T, s *journaltest.Store, tx *journal.Tx, need journal.Need) error {
	t.Helper()
	log := s.Journal.Log()
	before, promised, called := log.Appended(), s.Journal.Promised(), false
	end, err := tx.Write(need, func(tx *journal.Tx) {
		called = true
		tx.AppendClock()
	})
	if called != (err == nil) || called != (end > before) || end != log.Appended() {
		t.Errorf("%+v: error %v, called %t, returned %d, the log went from %d to %d",
			need, err, called, end, before, log.Appended())
	}
	if got := s.Journal.Promised(); got != promised {
		t.Errorf("%+v: %d bytes are set aside after the write, want %d", need, got, promised)
	}
	if _, ok := errors.AsType[*protocol.RequestError](err); err != nil && !ok {
		t.Errorf("%+v: the refusal %v has no status", need, err)
	}
	return err
}

func expect(t *testing.T, s *journaltest.Store, tx *journal.Tx, need journal.Need, want error) {
	t.Helper()
	if err := try(t, s, tx, need); !errors.Is(err, want) {
		t.Errorf("%+v: got %v, want %v", need, err, want)
	}
}

// leave promises all of the log's buffer but free bytes to other requests. It runs under the journal lock. The records
// that these tests append change the free space by a few hundred bytes, so their margins are wider than that.
func leave(t *testing.T, s *journaltest.Store, free int) {
	t.Helper()
	if !s.Journal.Promise(s.Journal.Log().RingFree()-free, journaltest.SegmentBytes) {
		t.Error("free space could not be promised")
	}
}

func panicOf(do func()) (text string) {
	defer func() {
		if r := recover(); r != nil {
			text = fmt.Sprint(r)
		}
	}()
	do()
	return ""
}

func TestWriteIsRefusedBeforeStart(t *testing.T) {
	s := journaltest.New(t)
	s.Must(s.Open())
	s.Hold(func(tx *journal.Tx) {
		expect(t, s, tx, journal.Need{}, journal.ErrNotLeading)
		expect(t, s, tx, journal.Need{Bytes: clockBytes, Promised: true}, journal.ErrNotLeading)
	})
	s.Must(s.Journal.Start())
	s.Hold(func(tx *journal.Tx) { expect(t, s, tx, journal.Need{Bytes: clockBytes}, nil) })
}

func TestWriteIsRefusedAfterFailure(t *testing.T) {
	s, failed := journaltest.New(t), false
	s.Options.Failed = func() bool { return failed }
	s.Restart()
	s.Hold(func(tx *journal.Tx) {
		expect(t, s, tx, journal.Need{}, nil)
		failed = true
		expect(t, s, tx, journal.Need{}, journal.ErrFailed)
		expect(t, s, tx, journal.Need{Bytes: clockBytes, Promised: true}, journal.ErrFailed)
	})
}

func TestFullDiskRefusesEverythingButSettling(t *testing.T) {
	s, full := journaltest.New(t), &protocol.RequestError{Status: protocol.StoreFull}
	var asked journal.Need
	s.Options.CheckDisk = func(need journal.Need) error {
		asked = need
		return full
	}
	s.Restart()
	s.Hold(func(tx *journal.Tx) {
		expect(t, s, tx, journal.Need{Bytes: clockBytes, Disk: journal.ForSettling}, nil)
		for _, class := range []journal.DiskClass{journal.ForDrops, journal.ForState, journal.ForMessages} {
			for _, promised := range []bool{false, true} {
				need := journal.Need{Bytes: clockBytes, Disk: class, Promised: promised}
				if expect(t, s, tx, need, full); asked != need {
					t.Errorf("the disk was checked for %+v, want %+v", asked, need)
				}
			}
		}
		// A full buffer invites a quick retry, which is pointless on a full disk.
		expect(t, s, tx, journal.Need{Bytes: 2 * journaltest.SegmentBytes, Disk: journal.ForState}, full)
	})
}

func TestWriteDoesNotTakeBytesPromisedToOthers(t *testing.T) {
	s := journaltest.Start(t)
	s.Hold(func(tx *journal.Tx) {
		leave(t, s, 10_000)
		need := journal.Need{Bytes: 12_000}
		expect(t, s, tx, need, journal.ErrBufferFull)
		expect(t, s, tx, journal.Need{Bytes: 8000}, nil)
		if err := tx.Admit(need); err != nil {
			t.Errorf("Admit must ignore the buffer, but returned %v", err)
		}
		s.Journal.Return(4000)
		expect(t, s, tx, need, nil)
	})
}

func TestPromiseStopsAtItsLimit(t *testing.T) {
	j := journaltest.Start(t).Journal
	const most = 500_000
	if !j.Promise(300_000, most) || j.Promise(300_000, most) || j.Promised() != 300_000 {
		t.Fatalf("only the first of two promises fits, but %d bytes are set aside", j.Promised())
	}
	j.Return(300_000)
	if !j.Promise(300_000, most) {
		t.Error("returned bytes cannot be promised again")
	}
}

func TestNestedWritesAddUp(t *testing.T) {
	s := journaltest.Start(t)
	s.Hold(func(tx *journal.Tx) {
		leave(t, s, 10_000)
		before := s.Journal.Log().Appended()
		end, err := tx.Write(journal.Need{Bytes: 6000}, func(tx *journal.Tx) {
			expect(t, s, tx, journal.Need{Bytes: 6000}, journal.ErrBufferFull)
			expect(t, s, tx, journal.Need{Bytes: 2000}, nil)
			tx.AppendClock() // the outer write is still open
		})
		if err != nil || end != before+2*clockBytes {
			t.Errorf("the outer write returned %d, %v; want the end of both records, %d", end, err, before+2*clockBytes)
		}
		expect(t, s, tx, journal.Need{Bytes: 8000}, nil)
	})
}

func TestNestedWritesDrawOnAPromise(t *testing.T) {
	s := journaltest.Start(t)
	s.Hold(func(tx *journal.Tx) {
		leave(t, s, 0) // 6,000 of the promised bytes belong to this request
		_, err := tx.Write(journal.Need{Bytes: 6000, Promised: true}, func(tx *journal.Tx) {
			expect(t, s, tx, journal.Need{Bytes: 4000}, nil)
			expect(t, s, tx, journal.Need{Bytes: 8000}, journal.ErrBufferFull)
			expect(t, s, tx, journal.Need{Bytes: 4000, Extra: true}, journal.ErrBufferFull)
		})
		if err != nil {
			t.Errorf("a promised write was refused: %v", err)
		}
		expect(t, s, tx, journal.Need{Bytes: 4000}, journal.ErrBufferFull) // the next write cannot use the promise
	})
}

func TestVerifyCatchesAnExceededPromise(t *testing.T) {
	for name, x := range map[string]struct {
		nested journal.Need
		panics bool
	}{
		"a nested write counts against the promise": {journal.Need{Bytes: clockBytes}, true},
		"an extra write does not":                   {journal.Need{Bytes: clockBytes, Extra: true}, false},
	} {
		t.Run(name, func(t *testing.T) {
			s := journaltest.Start(t)
			got := panicOf(func() {
				s.Hold(func(tx *journal.Tx) {
					_, _ = tx.Write(journal.Need{Bytes: clockBytes, Promised: true}, func(tx *journal.Tx) {
						tx.AppendClock()
						expect(t, s, tx, x.nested, nil)
					})
				})
			})
			if (got != "") != x.panics || x.panics && !strings.Contains(got, "were promised") {
				t.Errorf("the panic is %q", got)
			}
		})
	}
}

func TestRequireWriteCatchesABareAppend(t *testing.T) {
	s := journaltest.Start(t)
	s.Write((*journal.Tx).AppendClock)
	if got := panicOf(func() { s.Hold((*journal.Tx).AppendClock) }); !strings.Contains(got, "outside Tx.Write") {
		t.Errorf("the panic is %q", got)
	}
}
