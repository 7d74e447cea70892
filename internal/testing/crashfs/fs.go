// Package crashfs is an in-memory file system for crash tests. It tracks which data has been synced. A simulated crash
// keeps the synced bytes, a random subset of the other 512-byte sectors, and a random prefix of each directory's
// unsynced changes. A test can make any operation fail, or freeze the disk at any operation.
//
// The package implements mmaplog.FS. It does not import mmaplog, so that the internal tests of that package can use it.
// The interface types are type parameters instead:
//
//	disk := crashfs.New[mmaplog.File, mmaplog.Mapping]()
//
// A mapping refers directly to the file's bytes, so stores are modelled like writes. As in the Linux kernel, a failed
// flush leaves its pages marked clean: reads return the new data, but no later flush makes it durable unless it is
// written again.
package crashfs

import (
	"bytes"
	"errors"
	"io"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
)

const (
	pageBytes   = 4096
	sectorBytes = 512

	defaultSpaceBytes = 1 << 30
)

// ErrFrozen is the error of every operation on a frozen disk, except reading and opening a file read-only.
var ErrFrozen = errors.New("crashfs: the disk has stopped")

// ErrLocked is the default error of Lock while the lock is held.
var ErrLocked = errors.New("crashfs: locked")

// ShortWrite is an injected error that lets the first half of a write succeed. See SetFault.
type ShortWrite struct{ Err error }

func (s *ShortWrite) Error() string { return "short write: " + s.Err.Error() }
func (s *ShortWrite) Unwrap() error { return s.Err }

// FS is a file system on a Disk, with files of type F and mappings of type M. Its methods are safe for concurrent use,
// but those that read whole files (Crash, Clone, WriteBack, Files) must not run during a store to a mapping.
type FS[F, M any] struct{ *Disk }

// New returns an empty file system of 1 GiB.
func New[F, M any]() *FS[F, M] {
	return &FS[F, M]{&Disk{
		names: map[string]*inode{}, durable: map[string]*inode{}, locked: map[string]bool{},
		total: defaultSpaceBytes, stopped: make(chan struct{}),
	}}
}

// OpenFile opens or creates a file.
func (f *FS[F, M]) OpenFile(name string, flag int, _ fs.FileMode) (F, error) {
	var none F
	x, err := f.open(name, flag)
	if err != nil {
		return none, err
	}
	return any(&file[M]{*x}).(F), nil
}

// Crash returns a new file system with the contents that a power loss could leave. It does not change f.
func (f *FS[F, M]) Crash(rng *rand.Rand) *FS[F, M] {
	after := New[F, M]()
	f.crash(after.Disk, rng)
	return after
}

// Kill simulates a crash of the process. It unfreezes this disk, releases its locks, and returns it. No data is lost,
// and none becomes durable.
func (f *FS[F, M]) Kill() *FS[F, M] {
	f.thaw()
	return f
}

// Clone returns an independent copy in which everything is durable.
func (f *FS[F, M]) Clone() *FS[F, M] {
	after := New[F, M]()
	f.mu.Lock()
	defer f.mu.Unlock()
	after.total, after.Locked = f.total, f.Locked
	for name, node := range f.names {
		after.put(name, node.cur)
	}
	return after
}

// change is a change to a directory that may not be durable yet.
type change struct {
	dir   string
	apply func(map[string]*inode)
}

// Disk is the part of an FS that does not depend on the type parameters.
type Disk struct {
	mu      sync.Mutex
	names   map[string]*inode
	durable map[string]*inode
	pending []change // since the last SyncDir of each directory
	locked  map[string]bool
	total   int64
	fault   func(op, name string) error
	// Locked, if set, returns the error that Lock uses instead of ErrLocked.
	Locked func() error

	ops      int // the number of operations, except reads
	freezeAt int // 0: never
	frozen   bool
	stopped  chan struct{} // closed when frozen
}

// SetFault sets a function that is called before each operation, or removes it if fault is nil. If the function returns
// an error, the operation fails with it and has no effect, except that a *ShortWrite lets half of a write succeed.
//
// op is "open", "openread" (read-only), "write", "flush" (Datasync, or Flush of a mapping), "sync", "allocate", "zero",
// "populate", "map", "rename", "remove", "syncdir" or "read". name is the base name with which the file was created.
func (d *Disk) SetFault(fault func(op, name string) error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.fault = fault
}

// FreezeAt freezes the disk at the nth operation from now, not counting reads, or never if n is 0. If that operation is
// a write, half of it takes effect. Later operations have no effect, and those already in progress finish.
func (d *Disk) FreezeAt(n int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.freezeAt = 0
	if n > 0 {
		d.freezeAt = d.ops + n
	}
}

// Freeze stops the disk now.
func (d *Disk) Freeze() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.stop()
}

func (d *Disk) stop() {
	if !d.frozen {
		d.frozen = true
		close(d.stopped)
	}
}

func (d *Disk) thaw() {
	d.mu.Lock()
	defer d.mu.Unlock()
	clear(d.locked)
	d.freezeAt = 0
	if d.frozen {
		d.frozen, d.stopped = false, make(chan struct{})
	}
}

// Frozen reports whether the disk is frozen.
func (d *Disk) Frozen() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.frozen
}

// Ops returns the number of operations so far, not counting reads.
func (d *Disk) Ops() int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.ops
}

// SetSpace sets the capacity of the disk in bytes. If the files already exceed it, they cannot grow.
func (d *Disk) SetSpace(total int64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.total = total
}

// Space returns the free and total bytes of the disk. Each file uses as much space as its size.
func (d *Disk) Space(string) (free, total int64, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return max(d.total-d.used(), 0), d.total, nil
}

func (d *Disk) used() (n int64) {
	for _, node := range d.names {
		n += node.size()
	}
	return n
}

// grow returns an error if the disk has no room for more additional bytes.
func (d *Disk) grow(more int64) error {
	if more <= 0 {
		return nil
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.used()+more > d.total {
		return syscall.ENOSPC
	}
	return nil
}

// check is called before each operation. It returns the injected error or ErrFrozen, if any.
func (d *Disk) check(op, name string) error {
	d.mu.Lock()
	if op != "read" && op != "openread" {
		if d.frozen {
			d.mu.Unlock()
			return ErrFrozen
		}
		if d.ops++; d.ops == d.freezeAt {
			d.stop()
			d.mu.Unlock()
			return &ShortWrite{ErrFrozen}
		}
	}
	fault := d.fault
	d.mu.Unlock()
	if fault == nil {
		return nil
	}
	return fault(op, filepath.Base(name))
}

// change applies a change to a directory. The change becomes durable with SyncDir, or if Crash chooses to keep it.
func (d *Disk) change(name string, apply func(map[string]*inode)) {
	apply(d.names)
	d.pending = append(d.pending, change{filepath.Dir(name), apply})
}

// Has reports whether a file with that name exists.
func (d *Disk) Has(name string) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.names[name] != nil
}

// MkdirAll does nothing: directories are always there.
func (d *Disk) MkdirAll(string) error { return nil }

// ReadDir returns the names in a directory.
func (d *Disk) ReadDir(dir string) ([]string, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	var names []string
	for name := range d.names {
		if filepath.Dir(name) == filepath.Clean(dir) {
			names = append(names, filepath.Base(name))
		}
	}
	slices.Sort(names)
	return names, nil
}

func (d *Disk) open(name string, flag int) (*openFile, error) {
	op := "open"
	if flag == os.O_RDONLY {
		op = "openread"
	}
	if err := d.check(op, name); err != nil {
		return nil, err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	node := d.names[name]
	switch {
	case node == nil && flag&os.O_CREATE == 0:
		return nil, &fs.PathError{Op: "open", Path: name, Err: fs.ErrNotExist}
	case node == nil || flag&os.O_TRUNC != 0:
		node = &inode{name: name}
		d.change(name, func(names map[string]*inode) { names[name] = node })
	}
	return &openFile{disk: d, node: node, writable: flag&os.O_RDWR != 0}, nil
}

// Rename gives a file another name in the same directory.
func (d *Disk) Rename(from, to string) error {
	if err := d.check("rename", from); err != nil {
		return err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	node := d.names[from]
	if node == nil {
		return &fs.PathError{Op: "rename", Path: from, Err: fs.ErrNotExist}
	}
	d.change(from, func(names map[string]*inode) { delete(names, from); names[to] = node })
	return nil
}

// Remove unlinks a file. Open handles of the file remain usable.
func (d *Disk) Remove(name string) error {
	if err := d.check("remove", name); err != nil {
		return err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.names[name] == nil {
		return &fs.PathError{Op: "remove", Path: name, Err: fs.ErrNotExist}
	}
	d.change(name, func(names map[string]*inode) { delete(names, name) })
	return nil
}

// SyncDir makes the names in a directory durable.
func (d *Disk) SyncDir(dir string) error {
	if err := d.check("syncdir", dir); err != nil {
		return err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.pending = slices.DeleteFunc(d.pending, func(c change) bool {
		if c.dir != filepath.Clean(dir) {
			return false
		}
		c.apply(d.durable)
		return true
	})
	return nil
}

// ForgetNames ensures that a crash loses all directory changes that have not been synced so far.
func (d *Disk) ForgetNames() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.pending = nil
}

type lock struct {
	disk *Disk
	name string
}

// Lock takes the named lock, and fails if it is already held.
func (d *Disk) Lock(name string) (io.Closer, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.locked[name] {
		if d.Locked != nil {
			return nil, d.Locked()
		}
		return nil, ErrLocked
	}
	d.locked[name] = true
	return &lock{d, name}, nil
}

func (l *lock) Close() error {
	l.disk.mu.Lock()
	defer l.disk.mu.Unlock()
	delete(l.disk.locked, l.name)
	return nil
}

// crash fills the empty disk after with contents that a power loss could leave.
func (d *Disk) crash(after *Disk, rng *rand.Rand) {
	d.mu.Lock()
	defer d.mu.Unlock()
	after.total, after.Locked = d.total, d.Locked
	names := maps.Clone(d.durable)
	left := map[string]int{} // how many more pending changes survive in each directory
	for _, c := range d.pending {
		left[c.dir]++
	}
	for _, dir := range slices.Sorted(maps.Keys(left)) {
		left[dir] = rng.IntN(left[dir] + 1)
	}
	for _, c := range d.pending {
		if left[c.dir]--; left[c.dir] >= 0 {
			c.apply(names)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(names)) {
		after.put(name, names[name].afterCrash(rng))
	}
}

// put creates a durable file. The caller holds d.mu, or has exclusive use of d.
func (d *Disk) put(name string, b []byte) {
	n := &inode{name: name, cur: bytes.Clone(b), durable: bytes.Clone(b)}
	d.names[name], d.durable[name] = n, n
}

// Put creates or replaces a durable file.
func (d *Disk) Put(name string, b []byte) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.put(name, b)
}

// Files returns the contents of all files by name, without copying them.
func (d *Disk) Files() map[string][]byte {
	d.mu.Lock()
	defer d.mu.Unlock()
	files := map[string][]byte{}
	for name, n := range d.names {
		files[name] = n.cur
	}
	return files
}

// Poke simulates damage: it calls do to change the bytes of a file, including the durable ones.
func (d *Disk) Poke(name string, do func(b []byte)) {
	d.mu.Lock()
	defer d.mu.Unlock()
	n := d.names[name]
	if n == nil {
		panic("crashfs: no file " + name)
	}
	do(n.cur)
	n.durable = bytes.Clone(n.cur)
}

// Cut simulates damage: it truncates or extends a file to size.
func (d *Disk) Cut(name string, size int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	n := d.names[name]
	b := append(n.cur[:min(size, len(n.cur)):min(size, len(n.cur))], make([]byte, max(0, size-len(n.cur)))...)
	n.cur, n.durable = b, bytes.Clone(b)
}

// WriteBack makes some random pages durable, like the kernel's background write-back.
func (d *Disk) WriteBack(rng *rand.Rand) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(d.names)) {
		n := d.names[name]
		n.mu.Lock()
		for off := 0; off < len(n.durable); off += pageBytes {
			if rng.IntN(3) == 0 {
				n.flush(int64(off), int64(min(off+pageBytes, len(n.durable))))
			}
		}
		n.mu.Unlock()
	}
}
