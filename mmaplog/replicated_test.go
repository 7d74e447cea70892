package mmaplog

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"os"
	"syscall"
	"testing"

	"github.com/leasemq/leasemq/codec"
)

func noError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// openReplicated opens and resumes a replicated log. change may adjust its options.
func openReplicated(t *testing.T, fs FS, change func(*Options)) (*Log, []kept, error) {
	o, k := smallOptions(fs, IOStaged), &keeper{}
	if o.Replicated = true; change != nil {
		change(&o)
	}
	l, err := Open(o, k.replay)
	if err != nil {
		return nil, nil, err
	}
	t.Cleanup(l.Abort)
	return l, k.records, l.Resume()
}

// leaderLog returns a log of several segments and the positions of its records. Each record is flushed before the next
// is appended, so later ones promise that the earlier ones are durable.
func leaderLog(t *testing.T, fs FS) (l *Log, positions []uint64) {
	l, _, err := openReplicated(t, fs, nil)
	noError(t, err)
	l.SetEpoch(2)
	for i := range 40 {
		payload := bytes.Repeat([]byte{byte(i + 1)}, minSegmentBytes/12+i)
		h := codec.Header{Type: codec.TypeClock, LeaseMs: int64(i)}
		positions = append(positions, l.Append(&h, nil, payload, codec.Checksum(0, payload)))
		noError(t, l.Sync())
	}
	return l, positions
}

// followerLog returns a log that has followed all records of leader.
func followerLog(t *testing.T, fs FS, leader *Log, change func(*Options)) *Log {
	l, _, err := openReplicated(t, fs, change)
	noError(t, err)
	records, err := leader.AppendRecords(nil, FirstPosition, leader.Appended())
	noError(t, err)
	for i := 0; len(records) > 0; i++ {
		h, assigned, payload, err := codec.ReadRecord(records)
		noError(t, errors.Join(err, l.Follow(&h, assigned, payload)))
		if h.Type != codec.TypeSegmentEnd && h.Synced > l.Synced() {
			t.Fatalf("the record at %d promises %d, but the follower has flushed only %d", h.Position, h.Synced, l.Synced())
		}
		if records = records[codec.Padded(int(h.Length)):]; i%4 == 3 || len(records) == 0 {
			l.Publish()
			noError(t, l.Sync())
		}
	}
	return l
}

func TestResumeAndCloseAppendNothing(t *testing.T) {
	fs := newMemFS()
	l, _ := leaderLog(t, fs)
	end := l.Appended()
	if l.Resume() == nil {
		t.Error("a log was resumed twice")
	}
	noError(t, l.Close())
	l, _, err := openReplicated(t, fs, nil)
	if noError(t, err); l.Appended() != end || l.Version() != replicatedVersion {
		t.Errorf("the log ends at %d in version %d, want %d", l.Appended(), l.Version(), end)
	}
	if _, _, err := openReplicated(t, newMemFS(), func(o *Options) { o.Replicated = false }); err == nil {
		t.Error("the log of a single broker was resumed")
	}
}

func TestFollowStoresTheSameRecordsAtTheSamePositions(t *testing.T) {
	leaderFS, followerFS := newMemFS(), newMemFS()
	leader, _ := leaderLog(t, leaderFS)
	follower := followerLog(t, followerFS, leader, nil)
	_, want := readAll(t, leaderFS, 0)
	_, got := readAll(t, followerFS, 0)
	if len(got) != len(want) || follower.Appended() != leader.Appended() {
		t.Fatalf("the follower has %d records, and the leader %d", len(got), len(want))
	}
	for i, g := range got {
		w := want[i]
		g.header.Synced, g.header.CRC = w.header.Synced, w.header.CRC
		if g.header != w.header || !bytes.Equal(g.raw[codec.HeaderBytes:], w.raw[codec.HeaderBytes:]) {
			t.Fatalf("record %d is %+v, want %+v", i, g.header, w.header)
		}
	}

	end := follower.Appended()
	for name, change := range map[string]func(*codec.Header){
		"a gap":            func(h *codec.Header) { h.Position += codec.Align },
		"an older epoch":   func(h *codec.Header) { h.Epoch-- },
		"an earlier clock": func(h *codec.Header) { h.LeaseMs-- },
		"too many bytes":   func(h *codec.Header) { h.Length = minSegmentBytes },
	} {
		h := codec.Header{Type: codec.TypeClock, Length: codec.HeaderBytes, Position: end, Epoch: 2, LeaseMs: 39}
		change(&h)
		err := follower.Follow(&h, nil, nil)
		if follower.Publish(); err == nil || follower.Appended() != end {
			t.Fatalf("a record with %s was appended", name)
		}
	}
}

func TestEndDiscardsTheRestDespitePowerFailures(t *testing.T) {
	whole := newMemFS()
	l, positions := leaderLog(t, whole)
	noError(t, l.Close())
	for _, cut := range []uint64{FirstPosition, positions[5], l.SegmentEnd(0) + FirstPosition, positions[39]} {
		atCut := func(o *Options) { o.End = cut }
		for step, finished := 1, false; !finished; step++ {
			fs := whole.Clone()
			fs.FreezeAt(step)
			interrupted, _, _ := openReplicated(t, fs, atCut)
			if finished = !fs.Frozen(); interrupted != nil {
				interrupted.Abort()
			}
			fs = fs.Crash(rand.New(rand.NewPCG(cut, uint64(step))))
			for _, change := range []func(*Options){atCut, nil} {
				l, records, err := openReplicated(t, fs, change)
				noError(t, err)
				if r := l.Recovery(); l.Appended() != cut || len(r.Aside) > 0 || r.BytesCut > 0 {
					t.Fatalf("after a failure at step %d of a cut at %d, the recovery is %+v", step, cut, r)
				}
				checkContiguous(t, l, records)
				l.Abort()
				fs = fs.Kill()
			}
		}
	}
}

func TestEndDoesNotHideDamageBeforeIt(t *testing.T) {
	fs := newMemFS()
	l, positions := leaderLog(t, fs)
	noError(t, l.Close())
	fs.Poke(segmentPath(0), func(b []byte) { b[positions[2]+100]++ })
	_, _, err := openReplicated(t, fs, func(o *Options) { o.End = positions[5] })
	if _, damaged := errors.AsType[*DamageError](err); !damaged {
		t.Errorf("the error is %v", err)
	}
}

func TestRestore(t *testing.T) {
	leader, positions := leaderLog(t, newMemFS())
	recordAt := func(position uint64) ([]byte, error) {
		h, err := leader.ReadHeader(position)
		raw := make([]byte, h.Length)
		return raw, errors.Join(err, leader.ReadAt(raw, position))
	}
	fs, at := newMemFS(), positions[2]
	noError(t, followerLog(t, fs, leader, nil).Close())
	var fetch func(uint64) ([]byte, error)
	l, _, err := openReplicated(t, fs, func(o *Options) { o.Fetch = func(p uint64) ([]byte, error) { return fetch(p) } })
	noError(t, err)

	fetch = recordAt
	own, _ := l.ReadHeader(at)
	noError(t, l.Restore(at))
	if h, _ := l.ReadHeader(at); h != own || l.Restored() != 0 {
		t.Fatal("a good record was overwritten")
	}

	fs.Poke(segmentPath(0), func(b []byte) { b[at+100]++ })
	want, _ := recordAt(at)
	for name, c := range map[string]struct {
		raw       []byte
		err, want error
	}{
		"no copy":          {err: ErrNoGoodCopy, want: ErrNoGoodCopy},
		"no answer":        {err: ErrRestorePending, want: ErrRestorePending},
		"a truncated copy": {raw: want[:len(want)-1], want: ErrRestorePending},
		"another record":   {raw: func() []byte { raw, _ := recordAt(positions[1]); return raw }(), want: ErrRestorePending},
	} {
		fetch = func(uint64) ([]byte, error) { return c.raw, c.err }
		if err := l.Restore(at); !errors.Is(err, c.want) || l.Restored() != 0 {
			t.Errorf("with %s the error is %v, want %v", name, err, c.want)
		}
	}

	fetch = recordAt
	got := make([]byte, len(want))
	if noError(t, l.ReadWhole(got, at)); !bytes.Equal(got, want) || l.Restored() != 1 {
		t.Fatal("ReadWhole has not restored the record")
	}
	l.Abort()
	l, _, err = openReplicated(t, fs.Crash(rand.New(rand.NewPCG(1, 2))), nil)
	if noError(t, err); l.Appended() != leader.Appended() {
		t.Errorf("after a power failure the log ends at %d, want %d", l.Appended(), leader.Appended())
	}
}

// flakyFS fails the reads into one buffer, as a disk does whose reads succeed only at times.
type flakyFS struct {
	FS
	failing []byte
}

type flakyFile struct {
	File
	failing []byte
}

func (d flakyFS) OpenFile(name string, flag int, perm os.FileMode) (File, error) {
	f, err := d.FS.OpenFile(name, flag, perm)
	if err != nil {
		return nil, err
	}
	return flakyFile{f, d.failing}, nil
}

func (f flakyFile) ReadAt(b []byte, offset int64) (int, error) {
	if len(b) > 0 && &b[0] == &f.failing[0] {
		return 0, syscall.EIO
	}
	return f.File.ReadAt(b, offset)
}

func TestARecordThatAnotherNodeHasIsNotLostWhenReadsFail(t *testing.T) {
	leader, positions := leaderLog(t, newMemFS())
	h, err := leader.ReadHeader(positions[2])
	noError(t, err)
	good := make([]byte, h.Length)
	noError(t, leader.ReadAt(good, positions[2]))
	fs := newMemFS()
	noError(t, followerLog(t, fs, leader, nil).Close())
	dst := make([]byte, len(good))
	l, _, err := openReplicated(t, fs, func(o *Options) {
		o.FS, o.Fetch = flakyFS{fs, dst}, func(uint64) ([]byte, error) { return good, nil }
	})
	noError(t, err)
	if err := l.ReadWhole(dst, positions[2]); !errors.Is(err, ErrRestorePending) {
		t.Errorf("the error is %v, want ErrRestorePending", err)
	}
}
