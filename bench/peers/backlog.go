package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

const (
	// backlogSenders is the number of goroutines that send a backlog singly, as in the workload "single".
	backlogSenders = 64

	// minDiskReadPercent is the share of a backlog that a server must read from the device. The rest allows for pages
	// that the server has mapped, which cannot be evicted.
	minDiskReadPercent = 95
)

// fillSingly sends n messages one at a time, and returns when they are on disk.
func (b *run) fillSingly(ctx context.Context, n int64) (sent int64, err error) {
	if _, ok := b.broker.(interface{ storesBatchesAsSingles() }); ok {
		return b.fill(ctx, n, catchUpPatience)
	}
	client, done, err := b.withOwnClient(ctx)
	if err != nil {
		return 0, err
	}
	defer done()
	var begun atomic.Int64
	if err := b.sendEach(ctx, []ownClient{client}, backlogSenders, func() bool { return begun.Add(1) <= n }); err != nil {
		return 0, err
	}
	return n, syncDir(b.dir)
}

// takeFromDisk evicts the server's files from the page cache, and then calls take for a backlog of n messages. It fails
// if the server did not have to read that backlog from the device.
func (b *run) takeFromDisk(ctx context.Context, n int64, take takeFunc) (cost, error) {
	server, ok := b.broker.(ownClientBroker)
	if !ok {
		return cost{}, errors.New("the processes of this peer are unknown")
	}
	if cache, ok := server.(interface{ emptyOwnCache(context.Context) error }); ok {
		if err := cache.emptyOwnCache(ctx); err != nil {
			return cost{}, err
		}
	}
	if err := evictFiles(b.dataDir()); err != nil {
		return cost{}, err
	}
	before, err := bytesReadBy(server.pids())
	if err != nil {
		return cost{}, err
	}
	c, err := take(ctx, n)
	if err != nil {
		return cost{}, err
	}
	after, err := bytesReadBy(server.pids())
	if err != nil {
		return cost{}, err
	}
	c.diskReadBytes = after - before
	if 100*c.diskReadBytes < minDiskReadPercent*b.w.leastStoredBytes(n) {
		return cost{}, fmt.Errorf("the backlog was not on the disk: the server read only %.0f%% of it from the device; "+
			"--dir must not be a file system in memory", b.percentOfBodies(c.diskReadBytes, n))
	}
	return c, nil
}

// percentOfBodies returns bytes as a percentage of the size of n bodies.
func (b *run) percentOfBodies(bytes, n int64) float64 {
	return 100 * float64(bytes) / float64(max(n*int64(b.w.size), 1))
}

// evictFiles removes the files below dir from the page cache, except for pages that a process has mapped.
func evictFiles(dir string) error {
	if err := syncDir(dir); err != nil { // the kernel evicts no dirty page
		return err
	}
	return filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.Type().IsRegular() {
			err = evictFile(path)
		}
		if errors.Is(err, fs.ErrNotExist) { // the server has removed the file
			return nil
		}
		return err
	})
}

func evictFile(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	return unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED)
}

// bytesReadBy returns how many bytes the processes have read from storage devices, including the kernel's read-ahead.
func bytesReadBy(pids []int) (sum int64, err error) {
	for _, pid := range pids {
		path := fmt.Sprintf("/proc/%d/io", pid)
		n, err := strconv.ParseInt(field(path, "read_bytes"), 10, 64)
		if err != nil {
			return 0, fmt.Errorf("%s has no read_bytes: %w", path, err)
		}
		sum += n
	}
	return sum, nil
}
