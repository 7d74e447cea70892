package delay

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/mmaplog"
)

// indexModel holds the expected contents of an Index: the entries that were added and are not done, by kind and number.
type indexModel struct {
	held   [Kinds]map[uint64]Entry
	synced [Kinds]map[uint64]Entry // contents at the last Sync, minus the entries done since
	taken  [Kinds][]Entry
	next   uint64
	nowMs  int64
}

func newIndexModel() *indexModel {
	m := &indexModel{next: 1}
	for kind := range m.held {
		m.held[kind], m.synced[kind] = map[uint64]Entry{}, map[uint64]Entry{}
	}
	return m
}

func (m *indexModel) entry(r *rand.Rand) Entry {
	m.next++
	return Entry{
		Due: m.nowMs + r.Int64N(60_000), Number: m.next, Position: 64 * m.next, TagHash: r.Uint64(), OrderHash: r.Uint64(),
		Size: r.Uint32(), Topic: r.Uint32N(5), Mark: r.Uint32(), Queue: uint16(r.Uint32()),
	}
}

// openIndex opens an index. It treats the index of a new directory as complete.
func openIndex(t *testing.T, o Options) *Index {
	t.Helper()
	_, err := os.Stat(filepath.Join(o.Dir, manifestName))
	x, failed := Open(o)
	if failed != nil {
		t.Fatal(failed)
	}
	if errors.Is(err, fs.ErrNotExist) {
		nothingToAdd(t, x)
	}
	return x
}

func nothingToAdd(t *testing.T, x *Index) {
	t.Helper()
	if err := x.Mend(func() error { return nil }); err != nil {
		t.Fatal(err)
	}
}

// TestIndexAgreesWithItsModel randomly adds, takes, finishes and gives back entries, writes and merges files, and
// closes or kills the index. Take must return exactly the due entries, in order and unchanged. Every entry that was
// added before the last Sync and is not done must survive a kill. The only other entries allowed are duplicates of
// finished ones.
func TestIndexAgreesWithItsModel(t *testing.T) {
	seed := testsize.Seed()
	t.Logf("seed %d", seed)
	r := rand.New(rand.NewPCG(seed, 1))
	over := map[uint64]bool{}
	var m *indexModel
	o := Options{Dir: testdir.New(t), MemoryEntries: 200, MaxRuns: 4}
	o.Pending = func(numbers []uint64, keep []bool) {
		for i, n := range numbers {
			keep[i] = !over[n]
		}
	}
	m = newIndexModel()
	x := openIndex(t, o)
	written, merged := uint64(0), uint64(0)
	count := func(x *Index) {
		if err := x.Missing(); err != nil {
			t.Fatal(err)
		}
		s := x.Stats()
		written, merged = written+s.Written, merged+s.Merged
	}
	for step := range testsize.Choose(2000, 2000, 6000) {
		kind := Kind(r.IntN(Kinds))
		switch r.IntN(20) {
		case 0, 1, 2, 3, 4, 5, 6, 7:
			for range r.IntN(30) {
				e := m.entry(r)
				m.held[kind][e.Number] = e
				dueMs, ok := x.NextDue(kind)
				if first, _ := x.Add(kind, e); first != (!ok || e.Due < dueMs) {
					t.Fatalf("step %d: due at %d behind %d (%t): first %t", step, e.Due, dueMs, ok, first)
				}
			}
		case 8, 9, 10, 11:
			m.nowMs += r.Int64N(3000)
			m.take(t, x, kind, r.IntN(200), over)
		case 12, 13:
			n := r.IntN(len(m.taken[kind]) + 1)
			x.Done(kind, n)
			for _, e := range m.taken[kind][:n] {
				over[e.Number] = true
				delete(m.held[kind], e.Number)
				delete(m.synced[kind], e.Number)
			}
			m.taken[kind] = m.taken[kind][n:]
		case 14:
			x.GiveBack(kind)
			m.taken[kind] = nil
		case 15:
			if x.WorkDue() || r.IntN(3) == 0 {
				if err := x.Work(t.Context()); err != nil {
					t.Fatal(err)
				}
			}
		case 16:
			if err := x.Sync(t.Context()); err != nil {
				t.Fatal(err)
			}
			for kind := range m.held {
				m.synced[kind] = maps.Clone(m.held[kind])
			}
		case 17:
			m.each(t, x, kind, r, over)
		case 18:
			if r.IntN(10) == 0 {
				count(x)
				x.Close()
				x = openIndex(t, o)
				m.lose(t, x, over)
			}
		case 19:
			if r.IntN(20) == 0 {
				if err := x.Sync(t.Context()); err != nil {
					t.Fatal(err)
				}
				x.Close()
				x = openIndex(t, o)
				m.synced = [Kinds]map[uint64]Entry{maps.Clone(m.held[0]), maps.Clone(m.held[1])}
				m.lose(t, x, over)
			}
		}
	}
	count(x)
	if written == 0 || merged == 0 {
		t.Fatalf("%d runs were written and %d merged", written, merged)
	}
	x.Close()
}

// repair adds all entries again, as the broker does from the log.
func (m *indexModel) repair(t *testing.T, x *Index) {
	t.Helper()
	err := x.Mend(func() error {
		for kind := range m.held {
			for _, e := range m.held[kind] {
				x.Add(Kind(kind), e)
			}
		}
		return nil
	})
	if err != nil || x.Missing() != nil {
		t.Fatalf("mending: %v; then missing: %v", err, x.Missing())
	}
}

// take takes the due entries and compares them with the model.
func (m *indexModel) take(t *testing.T, x *Index, kind Kind, most int, over map[uint64]bool) {
	t.Helper()
	got := x.Take(kind, m.nowMs, most, nil)
	if !slices.IsSortedFunc(got, byDue) || len(got) > most {
		t.Fatalf("%d of %d entries were taken, sorted %t", len(got), most, slices.IsSortedFunc(got, byDue))
	}
	taken := map[uint64]bool{}
	for _, e := range m.taken[kind] {
		taken[e.Number] = true
	}
	var want []Entry
	for _, e := range m.held[kind] {
		if e.Due <= m.nowMs && !taken[e.Number] {
			want = append(want, e)
		}
	}
	slices.SortFunc(want, byDue)
	m.taken[kind] = append(m.taken[kind], got...)
	full := len(got) == most
	// Duplicates are allowed.
	fresh := slices.DeleteFunc(slices.Clone(got), func(e Entry) bool { return over[e.Number] || taken[e.Number] })
	fresh = slices.CompactFunc(fresh, func(a, b Entry) bool { return a == b })
	if full {
		want = want[:min(len(want), len(fresh))]
	}
	if !slices.Equal(fresh, want) {
		t.Fatalf("kind %d at %d: %d were taken, %d are due", kind, m.nowMs, len(fresh), len(want))
	}
	if next, ok := x.NextDue(kind); !full && ok && next <= m.nowMs {
		t.Fatalf("everything was taken that is due at %d, and the next is due at %d", m.nowMs, next)
	}
}

// each compares a range of the index with the model, expecting no duplicates, and looks up some of its entries.
func (m *indexModel) each(t *testing.T, x *Index, kind Kind, r *rand.Rand, over map[uint64]bool) {
	t.Helper()
	from := m.nowMs - 5000 + r.Int64N(60_000)
	to := from + r.Int64N(5000)
	var got, want []Entry
	err := x.Each(kind, from, to, func(e Entry) bool {
		if !over[e.Number] {
			got = append(got, e)
		}
		return true
	})
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range m.held[kind] {
		if e.Due >= from && e.Due < to {
			want = append(want, e)
		}
	}
	slices.SortFunc(want, byDue)
	if !slices.Equal(got, want) {
		t.Fatalf("from %d to %d there are %d entries, given were %d", from, to, len(want), len(got))
	}
	scanned := map[uint64]Entry{}
	if err := x.Scan(kind, func(e Entry) bool { scanned[e.Number] = e; return true }); err != nil {
		t.Fatal(err)
	}
	for number, e := range m.held[kind] {
		if scanned[number] != e {
			t.Fatalf("a scan gives %+v, want %+v", scanned[number], e)
		}
	}
	topic := r.Uint32N(6) // one of these topics has no entries
	got, want = nil, slices.DeleteFunc(want, func(e Entry) bool { return e.Topic != topic })
	behind := uint64(0)
	if len(want) > 0 && r.IntN(2) == 0 { // start in the middle
		e := want[r.IntN(len(want))]
		from, behind = e.Due, e.Number
		want = slices.DeleteFunc(want, func(x Entry) bool { return byDue(x, e) <= 0 })
	}
	err = x.EachOfTopic(kind, topic, from, behind, func(e Entry) bool {
		if e.Due >= to {
			return false
		}
		if !over[e.Number] {
			got = append(got, e)
		}
		return true
	})
	if err != nil || !slices.Equal(got, want) {
		t.Fatalf("from %d to %d there are %d entries of topic %d, given were %d: %v", from, to, len(want), topic, len(got), err)
	}
	for _, e := range want[:min(len(want), 3)] {
		if found, ok, err := x.Find(kind, e.Due, e.Number); found != e || !ok || err != nil {
			t.Fatalf("%+v: found %+v, %t, %v", e, found, ok, err)
		}
		if found, ok, err := x.Find(kind, e.Due-1, e.Number); ok || err != nil {
			t.Fatalf("%+v: found %+v a moment before, %v", e, found, err)
		}
	}
}

// lose adjusts the model to the index after a kill, which must contain everything from the last Sync and may contain
// more.
func (m *indexModel) lose(t *testing.T, x *Index, over map[uint64]bool) {
	t.Helper()
	for kind := range Kind(Kinds) {
		there := map[uint64]Entry{}
		err := x.Each(kind, math.MinInt64, math.MaxInt64, func(e Entry) bool {
			there[e.Number] = e
			if want, held := m.held[kind][e.Number]; !over[e.Number] && (!held || want != e) {
				t.Fatalf("kind %d: %+v is there, which was never added", kind, e)
			}
			return true
		})
		if err != nil {
			t.Fatal(err)
		}
		for number, e := range m.synced[kind] {
			if there[number] != e {
				t.Fatalf("kind %d: entry %d was stored and is lost", kind, number)
			}
		}
		maps.DeleteFunc(m.held[kind], func(number uint64, _ Entry) bool { _, ok := there[number]; return !ok })
		m.taken[kind] = nil
	}
}

// brokenDisk is a file system that fails the nth operation that modifies it.
type brokenDisk struct {
	mmaplog.FS
	left atomic.Int64 // operations until one fails, or 0 if none does
	err  error
	hold atomic.Pointer[chan struct{}] // if set, writes wait for this channel
	in   chan struct{}                 // receives a value when a write waits
}

func (d *brokenDisk) hit() error {
	if d.left.Load() > 0 && d.left.Add(-1) == 0 {
		return d.err
	}
	return nil
}

func (d *brokenDisk) OpenFile(name string, flag int, perm fs.FileMode) (mmaplog.File, error) {
	if flag != os.O_RDONLY {
		if err := d.hit(); err != nil {
			return nil, err
		}
	}
	f, err := d.FS.OpenFile(name, flag, perm)
	if err != nil {
		return nil, err
	}
	return &brokenFile{f, d}, nil
}

func (d *brokenDisk) Rename(from, to string) error {
	if err := d.hit(); err != nil {
		return err
	}
	return d.FS.Rename(from, to)
}

func (d *brokenDisk) SyncDir(dir string) error {
	if err := d.hit(); err != nil {
		return err
	}
	return d.FS.SyncDir(dir)
}

type brokenFile struct {
	mmaplog.File
	d *brokenDisk
}

func (f *brokenFile) WriteAt(b []byte, off int64) (int, error) {
	if hold := f.d.hold.Load(); hold != nil {
		f.d.in <- struct{}{}
		<-*hold
	}
	if err := f.d.hit(); err != nil {
		n, _ := f.File.WriteAt(b[:len(b)/2], off)
		return n, err
	}
	return f.File.WriteAt(b, off)
}

func (f *brokenFile) Sync() error {
	if err := f.d.hit(); err != nil {
		return err
	}
	return f.File.Sync()
}

// TestNothingIsLostWhenTheDiskFails checks that no entry is lost whichever operation fails, even after a kill, and that
// the next attempt succeeds.
func TestNothingIsLostWhenTheDiskFails(t *testing.T) {
	for _, why := range []error{syscall.ENOSPC, syscall.EIO} {
		for n := int64(1); ; n++ {
			disk := &brokenDisk{FS: mmaplog.OS, err: why}
			o := Options{Dir: testdir.New(t), MemoryEntries: 100, MaxRuns: 2, FS: disk}
			x := openIndex(t, o)
			r := rand.New(rand.NewPCG(1, uint64(n)))
			m := newIndexModel()
			fill := func() {
				for range 150 {
					e := m.entry(r)
					m.held[0][e.Number] = e
					x.Add(0, e)
				}
			}
			fill()
			if err := x.Sync(t.Context()); err != nil {
				t.Fatal(err)
			}
			m.synced[0] = maps.Clone(m.held[0])
			disk.left.Store(n)
			var failed error
			for range 2 {
				fill()
				failed = errors.Join(failed, x.Work(t.Context()), x.Sync(t.Context()))
			}
			if failed != nil && !errors.Is(failed, why) {
				t.Fatalf("operation %d: %v", n, failed)
			}
			done := disk.left.Load() > 0
			disk.left.Store(0)
			m.each(t, x, 0, r, nil)
			if x.Missing() != nil { // repair what a failed flush may have lost
				m.repair(t, x)
			}
			if err := errors.Join(x.Work(t.Context()), x.Sync(t.Context())); err != nil {
				t.Fatalf("operation %d failed, and so did the next try: %v", n, err)
			}
			m.synced[0] = maps.Clone(m.held[0])
			x.Close()
			x = openIndex(t, o)
			m.lose(t, x, nil)
			x.Close()
			if done {
				break
			}
		}
	}
}

// TestAKillAtAnyOperationLosesNothing makes the disk fail permanently at each operation in turn and then kills the
// index. Everything that was synced before must survive.
func TestAKillAtAnyOperationLosesNothing(t *testing.T) {
	for n := int64(1); ; n++ {
		disk := &brokenDisk{FS: mmaplog.OS, err: syscall.EIO}
		o := Options{Dir: testdir.New(t), MemoryEntries: 100, MaxRuns: 2, FS: disk}
		x := openIndex(t, o)
		r := rand.New(rand.NewPCG(2, uint64(n)))
		m := newIndexModel()
		disk.left.Store(n)
		for range 5 {
			for range 150 {
				e := m.entry(r)
				m.held[0][e.Number] = e
				x.Add(0, e)
			}
			if x.Work(t.Context()) != nil {
				break
			}
			if x.Sync(t.Context()) != nil {
				break
			}
			m.synced[0] = maps.Clone(m.held[0])
		}
		done := disk.left.Load() > 0
		disk.left.Store(0)
		x.Close()
		x = openIndex(t, o)
		m.lose(t, x, nil)
		x.Close()
		if done {
			break
		}
	}
}

// TestDamageIsFoundOut changes or truncates a file at any byte. The index must never return a wrong entry: either it
// reports that it is incomplete, or the byte was unused.
func TestDamageIsFoundOut(t *testing.T) {
	dir := testdir.New(t)
	x := openIndex(t, Options{Dir: dir})
	m := newIndexModel()
	r := rand.New(rand.NewPCG(3, 3))
	for range 80 {
		e := m.entry(r)
		m.held[0][e.Number] = e
		x.Add(0, e)
	}
	if err := x.Sync(t.Context()); err != nil {
		t.Fatal(err)
	}
	x.Close()
	names, err := filepath.Glob(filepath.Join(dir, "*"))
	if err != nil || len(names) != 2 {
		t.Fatalf("%v, %v", names, err)
	}
	check := func(what string) {
		x, err := Open(Options{Dir: dir})
		if err != nil {
			t.Fatal(err)
		}
		defer x.Close()
		got := x.Take(0, math.MaxInt64-1, 1000, nil)
		for _, e := range got {
			if m.held[0][e.Number] != e {
				t.Fatalf("%s: %+v was never added", what, e)
			}
		}
		listed := 0
		for topic := range uint32(5) { // the damage may be in the topic list
			_ = x.EachOfTopic(0, topic, 0, 0, func(e Entry) bool {
				listed++
				return true
			})
		}
		if listed < len(got) {
			t.Fatalf("%s: %d entries are listed, %d there", what, listed, len(got))
		}
		if x.Missing() == nil && len(got) != len(m.held[0]) {
			t.Fatalf("%s: %d entries of %d, and nothing is said to be missing", what, len(got), len(m.held[0]))
		}
	}
	contents := map[string][]byte{}
	for _, name := range names {
		if contents[name], err = os.ReadFile(name); err != nil {
			t.Fatal(err)
		}
	}
	restore := func() {
		for name, b := range contents {
			if err := os.WriteFile(name, b, 0o644); err != nil {
				t.Fatal(err)
			}
		}
	}
	rnd := testsize.Rand(t)
	for _, name := range slices.Sorted(maps.Keys(contents)) {
		good := contents[name]
		step := 1 + len(good)/testsize.Choose(200, 400, 2000)
		for at := rnd.IntN(step); at < len(good); at += step {
			restore()
			b, bit := slices.Clone(good), rnd.IntN(8)
			b[at] ^= 1 << bit
			if err := os.WriteFile(name, b, 0o644); err != nil {
				t.Fatal(err)
			}
			check(fmt.Sprintf("bit %d of byte %d of %s", bit, at, filepath.Base(name)))
			if rnd.IntN(7) == 0 {
				restore()
				if err := os.WriteFile(name, good[:at], 0o644); err != nil {
					t.Fatal(err)
				}
				check(fmt.Sprintf("%s cut at %d", filepath.Base(name), at))
			}
		}
		restore()
		if err := os.Remove(name); err != nil {
			t.Fatal(err)
		}
		check(filepath.Base(name) + " removed")
	}
}

// TestAStuckWriteHoldsNobodyUp checks that entries can be added, taken, given back and listed while a file write hangs,
// and that a second Work returns at once.
func TestAStuckWriteHoldsNobodyUp(t *testing.T) {
	disk := &brokenDisk{FS: mmaplog.OS, in: make(chan struct{})}
	x := openIndex(t, Options{Dir: testdir.New(t), MemoryEntries: 100, FS: disk})
	m := newIndexModel()
	r := rand.New(rand.NewPCG(4, 4))
	add := func() {
		for range 150 {
			e := m.entry(r)
			m.held[0][e.Number] = e
			x.Add(0, e)
		}
	}
	add()
	hold := make(chan struct{})
	disk.hold.Store(&hold)
	var working sync.WaitGroup
	working.Go(func() {
		if err := x.Work(t.Context()); err != nil {
			t.Error(err)
		}
	})
	<-disk.in
	add()
	m.nowMs = 30_000
	m.take(t, x, 0, 1000, nil)
	x.GiveBack(0)
	m.taken[0] = nil
	m.each(t, x, 0, r, nil)
	if x.WorkDue() {
		t.Error("work is due while it is being done")
	}
	if err := x.Work(t.Context()); err != nil {
		t.Error(err)
	}
	m.take(t, x, 0, 1000, nil)
	disk.hold.Store(nil)
	close(hold)
	working.Wait()
	x.GiveBack(0)
	m.taken[0] = nil
	m.nowMs = 100_000
	m.take(t, x, 0, 1000, nil)
	x.Close()
}

// TestManyAtOnce adds, takes, works and lists from concurrent goroutines, and checks that every entry is eventually
// taken.
func TestManyAtOnce(t *testing.T) {
	const adders, each = 4, 5000
	x := openIndex(t, Options{Dir: testdir.New(t), MemoryEntries: 500, MaxRuns: 3})
	var adding, others sync.WaitGroup
	stop := make(chan struct{})
	for a := range adders {
		adding.Go(func() {
			for i := range each {
				x.Add(Kind(a%Kinds), Entry{Due: int64(i), Number: uint64(1 + a*each + i)})
			}
		})
	}
	other := func(f func()) {
		others.Go(func() {
			for {
				select {
				case <-stop:
					return
				default:
					f()
				}
			}
		})
	}
	other(func() {
		if err := x.Work(t.Context()); err != nil {
			t.Error(err)
		}
	})
	other(func() {
		if err := x.Sync(t.Context()); err != nil {
			t.Error(err)
		}
	})
	other(func() {
		n := 0
		if err := x.Each(0, 100, 300, func(Entry) bool { n++; return n < 50 }); err != nil {
			t.Error(err)
		}
		x.Stats()
		x.NextDue(0)
	})
	seen := map[uint64]bool{}
	for done := false; len(seen) < adders*each; {
		for kind := range Kind(Kinds) {
			got := x.Take(kind, math.MaxInt64-1, 100, nil)
			for _, e := range got {
				seen[e.Number] = true
			}
			x.Done(kind, len(got))
			if done && len(got) == 0 && len(seen) < adders*each {
				if next, ok := x.NextDue(kind); !ok || next == math.MaxInt64 {
					continue
				}
			}
		}
		if !done {
			adding.Wait()
			done = true
		}
	}
	close(stop)
	others.Wait()
	x.Close()
}

func BenchmarkAddWorkTake(b *testing.B) {
	b.ReportAllocs()
	r := rand.New(rand.NewPCG(1, 1))
	x, err := Open(Options{Dir: b.TempDir()})
	if err != nil {
		b.Fatal(err)
	}
	defer x.Close()
	n := uint64(0)
	for b.Loop() {
		n++
		x.Add(0, Entry{Due: r.Int64N(500_000), Number: n})
		if n%4096 == 0 && x.WorkDue() {
			if err := x.Work(b.Context()); err != nil {
				b.Fatal(err)
			}
		}
	}
	var batch []Entry
	for taken := uint64(0); taken < n; taken += uint64(len(batch)) {
		batch = x.Take(0, 500_000, 512, batch[:0])
		x.Done(0, len(batch))
	}
}
