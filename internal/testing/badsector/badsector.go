// Package badsector simulates a disk that has lost sectors, as a program sees it through the page cache.
package badsector

import (
	"bytes"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"testing"

	"github.com/leasemq/leasemq/mmaplog"
)

var pageBytes = int64(os.Getpagesize())

// Pages is a set of lost pages. A read of such a page fails with EIO. A write heals it only if the write consists of
// whole pages, as on XFS, and fails otherwise. The zero value is empty, and all methods are safe for concurrent use.
type Pages struct {
	mu        sync.Mutex
	lost      map[page]bool
	permanent bool
}

type page struct {
	path   string
	number int64
}

// Lose makes the page at an offset of a file unreadable.
func (p *Pages) Lose(path string, offset int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.lost == nil {
		p.lost = map[page]bool{}
	}
	p.lost[page{path, offset / pageBytes}] = true
}

// RefuseWrites makes all writes to lost pages fail.
func (p *Pages) RefuseWrites() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.permanent = true
}

// Count returns the number of pages that are still lost.
func (p *Pages) Count() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.lost)
}

// touch returns the error of a read or a write.
func (p *Pages) touch(path string, offset int64, n int, write bool) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	end := offset + int64(n)
	for x := range p.lost {
		from, to := x.number*pageBytes, (x.number+1)*pageBytes
		if x.path != path || to <= offset || end <= from {
			continue
		}
		if !write || p.permanent || offset%pageBytes != 0 || end%pageBytes != 0 {
			return &fs.PathError{Op: "access", Path: path, Err: syscall.EIO}
		}
		delete(p.lost, x)
	}
	return nil
}

// On returns disk with the lost pages.
func (p *Pages) On(disk mmaplog.FS) mmaplog.FS { return faultyFS{disk, p} }

type faultyFS struct {
	mmaplog.FS
	pages *Pages
}

func (d faultyFS) OpenFile(name string, flag int, perm fs.FileMode) (mmaplog.File, error) {
	f, err := d.FS.OpenFile(name, flag, perm)
	if err != nil {
		return nil, err
	}
	if filepath.Ext(name) == ".tmp" { // the log keeps a new file open under its final name
		name = name[:len(name)-len(".tmp")]
	}
	return faultyFile{f, name, d.pages}, nil
}

// Remove frees the file's blocks, so that a new file of that name has good ones.
func (d faultyFS) Remove(name string) error {
	d.pages.mu.Lock()
	for x := range d.pages.lost {
		if x.path == name {
			delete(d.pages.lost, x)
		}
	}
	d.pages.mu.Unlock()
	return d.FS.Remove(name)
}

type faultyFile struct {
	mmaplog.File
	path  string
	pages *Pages
}

func (f faultyFile) ReadAt(b []byte, off int64) (int, error) {
	if err := f.pages.touch(f.path, off, len(b), false); err != nil {
		return 0, err
	}
	return f.File.ReadAt(b, off)
}

func (f faultyFile) ReadNoWait(b []byte, off int64) (int, error) {
	if f.pages.touch(f.path, off, len(b), false) != nil {
		return 0, mmaplog.ErrWouldBlock
	}
	return f.File.ReadNoWait(b, off)
}

func (f faultyFile) WriteAt(b []byte, off int64) (int, error) {
	if err := f.pages.touch(f.path, off, len(b), true); err != nil {
		return 0, err
	}
	return f.File.WriteAt(b, off)
}

// Find returns the segment file of a data directory that contains a text, and the text's offset.
func Find(t testing.TB, disk mmaplog.FS, dir, text string) (path string, offset int64) {
	t.Helper()
	names, err := disk.ReadDir(filepath.Join(dir, "log"))
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range names {
		path = filepath.Join(dir, "log", name)
		f, err := disk.OpenFile(path, os.O_RDONLY, 0)
		if err != nil {
			continue // it was a temporary file
		}
		size, _ := f.Size()
		b := make([]byte, size)
		_, _ = f.ReadAt(b, 0) // the text is not found after a failure
		f.Close()
		if at := bytes.Index(b, []byte(text)); at >= 0 {
			return path, int64(at)
		}
	}
	t.Fatalf("the log in %s does not contain %q", dir, text)
	return "", 0
}
