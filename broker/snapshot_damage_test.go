package broker

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/mmaplog"
)

func TestADamagedSnapshotIsPassedOverForTheOneBefore(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	r.busy()
	first := r.take()
	r.dial().sendBodies("t0", "between")
	second := r.take()
	r.commit()
	want := r.e.Hash()
	r.e.Abort()
	path := r.e.node.Journal.SnapshotPath(second.Position)
	whole, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for at := int64(0); at < int64(len(whole)); at += 1 + int64(len(whole))/40 {
		// Given a bit of the newest snapshot that has flipped,
		if err := os.WriteFile(path, whole, 0o644); err != nil {
			t.Fatal(err)
		}
		flip(t, path, at)
		// when the broker starts, then it begins with the one before, with the same state,
		r.open()
		if found := r.e.Log().Recovery(); found.From != first.Position {
			t.Fatalf("byte %d: replay began at %d, the good snapshot is of %d", at, found.From, first.Position)
		}
		if got := r.e.Hash(); got[0] != want[0] || got[1] != want[1] {
			t.Fatalf("byte %d: another state", at)
		}
		r.e.Abort()
		// and the damaged one is kept aside.
		if !slices.ContainsFunc(r.snapshotFiles(), func(n string) bool { return strings.Contains(n, ".snap.aside-") }) {
			t.Fatalf("byte %d: %v", at, r.snapshotFiles())
		}
	}
	r.open()
}

func TestASnapshotOfANewerFormatIsRefused(t *testing.T) {
	r := newRig(t, nil)
	r.busy()
	taken := r.take()
	r.e.Abort()
	path := r.e.node.Journal.SnapshotPath(taken.Position)
	r.e = nil
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	head := make([]byte, 64)
	f.ReadAt(head, 0)
	head[8] = newestFormat + 1
	clear(head[12:16])
	sum := codec.Checksum(0, head)
	head[12], head[13], head[14], head[15] = byte(sum), byte(sum>>8), byte(sum>>16), byte(sum>>24)
	f.WriteAt(head, 0)
	f.Close()
	_, err = Open(r.o)
	if err == nil || !strings.Contains(err.Error(), fmt.Sprint("version ", newestFormat+1)) ||
		!strings.Contains(err.Error(), fmt.Sprint("up to ", newestFormat)) {
		t.Fatalf("%v", err)
	}
}

// TestALogThatEndsBeforeASnapshotIsDamaged: the snapshot was published when the log was durable up to there, so what is not there any
// more was acknowledged, perhaps.
func TestALogThatEndsBeforeASnapshotIsDamaged(t *testing.T) {
	// Given a broker whose log was put back to what it was before its newest snapshot,
	r := newRig(t, nil)
	r.busy()
	r.commit()
	if err := r.e.Log().Sync(); err != nil {
		t.Fatal(err)
	}
	want := r.e.Hash()
	r.e.Abort()
	old := filepath.Join(t.TempDir(), "log")
	copyDir(t, filepath.Join(r.o.Dir, "log"), old)
	r.open()
	r.dial().sendBodies("t0", "gone")
	end := r.e.Log().Appended()
	r.take()
	r.e.Abort()
	if err := os.RemoveAll(filepath.Join(r.o.Dir, "log")); err != nil {
		t.Fatal(err)
	}
	copyDir(t, old, filepath.Join(r.o.Dir, "log"))
	// when it starts, then it refuses and changes nothing,
	r.clock.addWall(time.Minute)
	before := r.snapshotFiles()
	_, err := Open(r.o)
	damage, is := errors.AsType[*mmaplog.DamageError](err)
	if !is || !damage.Snapshot || damage.Promise < end || !strings.Contains(err.Error(), "snapshot shows") {
		t.Fatalf("a start on it: %v", err)
	}
	if after := r.snapshotFiles(); !slices.Equal(after, before) {
		t.Fatalf("there were the snapshots %v, and are %v", before, after)
	}
	// and when somebody sets the snapshot aside, then it goes on with what the log says.
	for _, name := range before {
		if err := os.Rename(filepath.Join(r.o.Dir, "snapshots", name), filepath.Join(r.o.Dir, "snapshots", name+".aside-1")); err != nil {
			t.Fatal(err)
		}
	}
	r.open()
	if got := r.e.Hash(); got[0] != want[0] || got[1] != want[1] {
		t.Fatal("another state")
	}
}

// TestASnapshotOfAnotherLogIsSetAside: it ends with a record where the log has another one.
func TestASnapshotOfAnotherLogIsSetAside(t *testing.T) {
	other := newRig(t, nil)
	other.dial().sendBodies("t0", "of another log")
	other.take()
	other.e.Abort()
	other.e = nil
	r := newRig(t, nil)
	r.busy()
	r.commit()
	want := r.e.Hash()
	r.e.Abort()
	for _, name := range other.snapshotFiles() {
		b, err := os.ReadFile(filepath.Join(other.o.Dir, "snapshots", name))
		if err == nil {
			err = os.WriteFile(filepath.Join(r.o.Dir, "snapshots", name), b, 0o644)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	r.clock.addWall(time.Minute)
	r.open()
	if got := r.e.Hash(); got[0] != want[0] || got[1] != want[1] {
		t.Fatal("another state")
	}
	for _, name := range r.snapshotFiles() {
		if !strings.Contains(name, ".aside-") {
			t.Fatalf("%s is still there", name)
		}
	}
}

// TestRowsThatContradictEachOther: whatever bit of a row is wrong, or whichever row is missing, loading refuses it, or what
// is loaded is sound.
func TestRowsThatContradictEachOther(t *testing.T) {
	t.Parallel()
	testsize.NeedTime(t)
	r := newRig(t, func(o *Options) { o.Internal.Verify = false })
	c, _, _ := r.busy()
	c.sendBodies("more", "1", "2", "3")
	s := c.register("g5", "z")
	c.pop(popRequest(s.Session, "more", 2))
	r.commit()
	type row struct {
		kind codec.RowKind
		b    []byte
	}
	var rows []row
	sec := r.e.enter()
	v := sec.State.Freeze()
	v.Rows(func(kind codec.RowKind, b []byte) error {
		rows = append(rows, row{kind, append([]byte(nil), b...)})
		return nil
	})
	sec.State.Thaw()
	epoch, leaseMs, wallMs := sec.State.Epoch, sec.State.LeaseMs, sec.State.WallMs
	sec.Unlock()
	try := func(list []row) (res string) {
		defer func() {
			if p := recover(); p != nil {
				res = "PANIC " + strings.Split(fmt.Sprint(p), "\n")[0]
			}
		}()
		f := state.New(64<<10, nil)
		l := f.Load(epoch, leaseMs, wallMs)
		for _, x := range list {
			if err := l.Row(x.kind, x.b); err != nil {
				return "refused"
			}
		}
		if err := l.Finish(); err != nil {
			return "refused"
		}
		if err := f.Audit(); err != nil {
			return "AUDIT " + err.Error()
		}
		return "ok"
	}
	count := map[string]int{}
	for i := range rows {
		list := append(append([]row(nil), rows[:i]...), rows[i+1:]...)
		count[fmt.Sprintf("without kind %d: %s", rows[i].kind, try(list))]++
		for j := range rows[i].b {
			for _, bit := range []byte{1, 0x80} {
				list := append([]row(nil), rows...)
				b := append([]byte(nil), rows[i].b...)
				b[j] ^= bit
				list[i] = row{rows[i].kind, b}
				res := try(list)
				if len(res) > 60 {
					res = res[:60]
				}
				count[fmt.Sprintf("flip in kind %d: %s", rows[i].kind, res)]++
			}
		}
	}
	for k, n := range count {
		if !strings.HasSuffix(k, "refused") && !strings.HasSuffix(k, "ok") {
			t.Error(k, n)
		}
	}
}

// unreadable makes one file unreadable, but for its beginning.
type unreadable struct {
	mmaplog.FS
	name string
}

type unreadableFile struct{ mmaplog.File }

func (f unreadableFile) ReadAt(b []byte, off int64) (int, error) {
	if off > 0 {
		return 0, syscall.EIO
	}
	return f.File.ReadAt(b, off)
}

func (f *unreadable) OpenFile(name string, flag int, perm os.FileMode) (mmaplog.File, error) {
	file, err := f.FS.OpenFile(name, flag, perm)
	if err == nil && f.name != "" && strings.HasSuffix(name, f.name) {
		return unreadableFile{file}, nil
	}
	return file, err
}

// TestASnapshotThatCannotBeReadIsPassedOver, whichever of the two it is, and stays where it is.
func TestASnapshotThatCannotBeReadIsPassedOver(t *testing.T) {
	t.Parallel()
	for i, which := range []string{"the older", "the newest"} {
		disk := &unreadable{FS: unsyncedFS{mmaplog.OS}}
		r := newRig(t, func(o *Options) { o.Internal.FS = disk })
		c := r.dial()
		c.sendBodies("jobs", "1")
		taken := []SnapshotReport{r.take()}
		c.sendBodies("jobs", "2")
		taken = append(taken, r.take())
		r.commit()
		r.e.Abort()
		disk.name = filepath.Base(r.e.node.Journal.SnapshotPath(taken[i].Position))
		r.open()
		if found := r.e.Log().Recovery(); found.From != taken[1-i].Position {
			t.Errorf("%s is unreadable: replay began at %d", which, found.From)
		}
		if _, err := os.Stat(r.e.node.Journal.SnapshotPath(taken[i].Position)); err != nil {
			t.Errorf("%s is unreadable: %v", which, err)
		}
		disk.name = ""
	}
}

func TestALogWithoutItsBeginningIsRefused(t *testing.T) {
	r := newRig(t, func(o *Options) { o.SegmentBytes = 64 << 10 })
	r.fillAndRetire(4)
	r.commit()
	r.e.Abort()
	if err := os.RemoveAll(filepath.Join(r.o.Dir, "snapshots")); err != nil {
		t.Fatal(err)
	}
	o := r.o
	o.Logger = slog.New(slog.DiscardHandler)
	_, err := Open(o)
	if _, ok := errors.AsType[*journal.UncoveredError](err); !ok {
		t.Fatalf("%v", err)
	}
	r.e = nil
}
