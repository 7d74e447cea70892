// Package slowread reads files without disturbing a running broker: at a limited rate, and past the page cache. Such
// reads evict nothing, and they see what the disk has rather than a cached copy.
package slowread

import (
	"context"
	"io"
	"io/fs"
	"time"

	"github.com/leasemq/leasemq/internal/system/directio"
	"github.com/leasemq/leasemq/mmaplog"
)

const (
	// BytesPerSecond is the most that one FS reads.
	BytesPerSecond = 4 << 20
	// chunkBytes is the largest read, which a flush of the log may have to wait for. A smaller read costs at least
	// leastBytes of the rate, which limits the operations per second too.
	chunkBytes = 128 << 10
	leastBytes = 32 << 10
	align      = directio.Align
)

// FS is a file system whose files are read slowly. Only one goroutine may read from it.
type FS struct {
	mmaplog.FS
	ctx    context.Context
	buffer []byte
}

// New wraps disk. Reads fail with the error of ctx once it has ended.
func New(ctx context.Context, disk mmaplog.FS) *FS {
	return &FS{FS: disk, ctx: ctx, buffer: directio.Buffer(chunkBytes)}
}

// OpenFile opens a file for ReadAt. On a file system without direct I/O, its reads go through the page cache.
func (s *FS) OpenFile(name string, flag int, perm fs.FileMode) (mmaplog.File, error) {
	f, err := directio.Open(s.FS.OpenFile, name, flag, perm)
	if err != nil {
		return nil, err
	}
	return &file{f, s}, nil
}

type file struct {
	mmaplog.File
	disk *FS
}

func (f *file) ReadAt(b []byte, off int64) (n int, err error) {
	size, err := f.Size()
	if err != nil {
		return 0, err
	}
	for n < len(b) {
		at := off + int64(n)
		if at >= size {
			return n, io.EOF
		}
		skip := int(at % align)
		chunk := f.disk.buffer[:min((skip+len(b)-n+align-1)/align*align, chunkBytes)]
		select {
		case <-time.After(time.Duration(max(len(chunk), leastBytes)) * time.Second / BytesPerSecond):
		case <-f.disk.ctx.Done():
			return n, f.disk.ctx.Err()
		}
		// After the last byte of a file, ReadAt tries an unaligned offset, which may fail with another error than EOF.
		got, err := f.File.ReadAt(chunk, at-int64(skip))
		n += copy(b[n:], chunk[min(skip, got):got])
		if err != nil && at-int64(skip)+int64(got) < size {
			return n, err
		}
	}
	return n, nil
}
