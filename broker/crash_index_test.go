package broker

import (
	"bytes"
	"errors"
	"io"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"testing"

	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/storage/indexsum"
)

const indexSectorBytes = 512

// indexDisk lets the index files of a trial, which lie in a real directory, lose what was not flushed.
type indexDisk struct {
	mu    sync.Mutex
	files map[string]*unflushed // by path
}

// unflushed is what a power loss can take from a file.
type unflushed struct {
	isNew   bool             // the file was never flushed
	sectors map[int64][]byte // the durable bytes of each sector that was written since the last flush, by offset
}

func newIndexDisk() *indexDisk { return &indexDisk{files: map[string]*unflushed{}} }

type indexFile struct {
	consumequeue.File
	*unflushed
	disk *indexDisk
}

func (d *indexDisk) open(path string, size int64) (consumequeue.File, error) {
	_, err := os.Stat(path)
	fresh := errors.Is(err, fs.ErrNotExist)
	f, err := consumequeue.OpenFile(path, size)
	if err != nil {
		return nil, err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.files[path] == nil || fresh {
		d.files[path] = &unflushed{isNew: true, sectors: map[int64][]byte{}}
	}
	return &indexFile{f, d.files[path], d}, nil
}

func (f *indexFile) WriteAt(b []byte, off int64) (int, error) {
	f.disk.mu.Lock()
	defer f.disk.mu.Unlock()
	for at := off - off%indexSectorBytes; at < off+int64(len(b)); at += indexSectorBytes {
		if f.sectors[at] != nil {
			continue
		}
		durable := make([]byte, indexSectorBytes)
		if _, err := f.File.(io.ReaderAt).ReadAt(durable, at); err != nil {
			return 0, err
		}
		f.sectors[at] = durable
	}
	return f.File.WriteAt(b, off)
}

// Flush makes durable what was stored before it.
func (f *indexFile) Flush() error {
	f.disk.mu.Lock()
	defer f.disk.mu.Unlock()
	f.isNew = false
	clear(f.sectors)
	return nil
}

// crash leaves of each file what was durable, and of the rest any set of sectors. A file that was never flushed may be gone.
func (d *indexDisk) crash(t testing.TB, rnd *rand.Rand) (lost int) {
	t.Helper()
	for _, path := range slices.Sorted(maps.Keys(d.files)) {
		n, err := d.files[path].lose(path, rnd)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			t.Fatal(err)
		}
		d.files[path] = &unflushed{sectors: map[int64][]byte{}}
		lost += n
	}
	return lost
}

// lose removes the file or reverts random sectors of it. It returns the number of files or sectors that were lost.
func (u *unflushed) lose(path string, rnd *rand.Rand) (lost int, err error) {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	if u.isNew && rnd.IntN(3) == 0 {
		return 1, os.Remove(path)
	}
	if err := f.Truncate(indexsum.FileBytes); err != nil { // one that was harmed may be short
		return 0, err
	}
	current := make([]byte, indexSectorBytes)
	for _, at := range slices.Sorted(maps.Keys(u.sectors)) {
		if _, err := f.ReadAt(current, at); err != nil {
			return lost, err
		}
		if bytes.Equal(current, u.sectors[at]) || rnd.IntN(2) != 0 {
			continue
		}
		if _, err := f.WriteAt(u.sectors[at], at); err != nil {
			return lost, err
		}
		lost++
	}
	return lost, nil
}
