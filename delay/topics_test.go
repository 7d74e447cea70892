package delay

import (
	"encoding/binary"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/mmaplog"
)

// countingDisk counts the bytes that are read.
type countingDisk struct {
	mmaplog.FS
	bytes atomic.Int64
}

type countingFile struct {
	mmaplog.File
	d *countingDisk
}

func (d *countingDisk) OpenFile(name string, flag int, perm fs.FileMode) (mmaplog.File, error) {
	f, err := d.FS.OpenFile(name, flag, perm)
	if err != nil {
		return nil, err
	}
	return &countingFile{f, d}, nil
}

func (f *countingFile) ReadAt(b []byte, off int64) (int, error) {
	f.d.bytes.Add(int64(len(b)))
	return f.File.ReadAt(b, off)
}

// TestAPageOfAListCostsWhatIsOnIt lists one topic page by page. No page may read the entries before it or the blocks of
// other topics, even after a merge.
func TestAPageOfAListCostsWhatIsOnIt(t *testing.T) {
	const entries = 400_000
	every := map[uint32]int{1: 200, 2: 20_000} // one in this many entries belongs to the topic; the rest to topic 3
	d := &countingDisk{FS: mmaplog.OS}
	x := openIndex(t, Options{Dir: testdir.New(t), MemoryEntries: 5000, MaxRuns: 4, FS: d})
	defer x.Close()
	r := rand.New(rand.NewPCG(5, 5))
	for i, due := range r.Perm(entries) {
		topic := uint32(3)
		for rare, n := range every {
			if due%n == int(rare) {
				topic = rare
			}
		}
		x.Add(0, Entry{Due: 1_000_000 + int64(due), Number: uint64(i) + 1, Topic: topic})
		if !x.Room() {
			if err := x.Work(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
	}
	if err := x.Work(t.Context()); err != nil {
		t.Fatal(err)
	}
	s := x.Stats()
	if s.Merged == 0 {
		t.Fatal("nothing was merged")
	}
	// Each file may cost the searches for the start and for the topic, plus one block of read-ahead. Each entry on the
	// page may cost one block.
	most := func(page int) int64 { return blockBytes * int64(s.Runs*(16+10+1)+page) }
	for topic, page := range map[uint32]int{1: 2, 2: 10} {
		from, pages, seen := int64(0), 0, 0
		for ; seen < entries/every[topic]; pages++ {
			d.bytes.Store(0)
			n := 0
			err := x.EachOfTopic(0, topic, from, 0, func(e Entry) bool {
				if e.Topic != topic || e.Due != 1_000_000+int64(topic)+int64(seen*every[topic]) {
					t.Fatalf("entry %d is %+v", seen, e)
				}
				seen++
				n++
				from = e.Due + 1
				return n < page
			})
			if err != nil || n != page {
				t.Fatalf("page %d of topic %d has %d entries: %v", pages, topic, n, err)
			}
			if got := d.bytes.Load(); got > most(page) {
				t.Fatalf("page %d of topic %d took %d bytes, at most %d are right with %d files", pages, topic, got, most(page), s.Runs)
			}
		}
		if topic == 1 && pages != 1000 {
			t.Errorf("%d pages", pages)
		}
	}
}

// TestTopicsOfALargeFile tests a topic list that has several parts. A gap precedes the list, because the merge omitted
// entries that were no longer pending.
func TestTopicsOfALargeFile(t *testing.T) {
	const entries, topics = 200_000, 5000
	x := openIndex(t, Options{Dir: testdir.New(t), MemoryEntries: 20_000, MaxRuns: 1, Pending: func(numbers []uint64, keep []bool) {
		for i, n := range numbers {
			keep[i] = n%10 != 0
		}
	}})
	defer x.Close()
	want := map[uint32][]uint64{}
	for i := range uint64(entries) {
		e := Entry{Due: 1_000_000 + int64(i), Number: i + 1, Topic: uint32(i*7919) % topics}
		if e.Number%10 != 0 {
			want[e.Topic] = append(want[e.Topic], e.Number)
		}
		x.Add(0, e)
		if e.Number == entries/2 || e.Number == entries {
			if err := x.Work(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
	}
	parts := uint64(0)
	for _, r := range x.kinds[0].runs {
		parts = max(parts, (r.topicBlocks+partBlocks-1)/partBlocks)
	}
	if parts < 3 {
		t.Fatalf("the list of topics has %d parts", parts)
	}
	for topic := range uint32(topics) {
		if topic%50 != 0 {
			continue
		}
		for _, skip := range []int{0, len(want[topic]) / 2} {
			var got []uint64
			from := 1_000_000 + int64(want[topic][skip]) - 1
			err := x.EachOfTopic(0, topic, from, 0, func(e Entry) bool {
				if e.Number%10 != 0 {
					got = append(got, e.Number)
				}
				return true
			})
			if err != nil || !slices.Equal(got, want[topic][skip:]) {
				t.Fatalf("topic %d from %d on: %d entries of %d: %v", topic, from, len(got), len(want[topic])-skip, err)
			}
		}
	}
}

// TestAFileWithoutAListOfTopics checks that a file of format version 1 can be read, and that listing a topic includes
// its entries.
func TestAFileWithoutAListOfTopics(t *testing.T) {
	dir := testdir.New(t)
	x := openIndex(t, Options{Dir: dir})
	for i := range uint64(1000) {
		x.Add(0, Entry{Due: int64(i), Number: i + 1, Topic: uint32(i % 3)})
	}
	if err := x.Sync(t.Context()); err != nil {
		t.Fatal(err)
	}
	x.Close()
	path := filepath.Join(dir, fileName(1))
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	binary.LittleEndian.PutUint32(b[8:], 1)
	clear(b[48:68])
	binary.LittleEndian.PutUint32(b[48:], codec.Checksum(0, b[:48]))
	if err := os.WriteFile(path, b[:blockBytes*(1+(1000+blockEntries-1)/blockEntries)], 0o644); err != nil {
		t.Fatal(err)
	}
	x = openIndex(t, Options{Dir: dir})
	defer x.Close()
	if err := x.Missing(); err != nil {
		t.Fatal(err)
	}
	n := 0
	err = x.EachOfTopic(0, 1, 500, 0, func(e Entry) bool {
		n++
		return e.Topic == 1
	})
	if err != nil || n != 166 {
		t.Errorf("%d entries: %v", n, err)
	}
}
