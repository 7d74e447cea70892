package main

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

func TestSinglySentBacklogAlternatesAmongTheQueues(t *testing.T) {
	me := ours{program: t.TempDir() + "/leasemq"}
	if err := build("../..", me.program); err != nil {
		t.Fatal(err)
	}
	ctx, dir := t.Context(), t.TempDir()
	running, err := me.start(ctx, dir, true)
	if err != nil {
		t.Fatal(err)
	}
	defer running.stop()
	if err := running.prepare(ctx, queueName); err != nil {
		t.Fatal(err)
	}
	const perQueue = 3
	b := &run{broker: running, w: workload{size: 8}, dir: dir}
	if _, err := b.fillSingly(ctx, perQueue*oursQueues); err != nil {
		t.Fatal(err)
	}
	c, err := running.(*oursRunning).dial(ctx)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	for queue := range oursQueues {
		peeked, err := c.Peek(ctx, queueName, queue, 0, postBatch)
		if err != nil {
			t.Fatal(err)
		}
		if got := len(peeked.Messages); got != perQueue {
			t.Errorf("queue %d has %d messages, want %d", queue, got, perQueue)
		}
	}
}

// thisProcess is a server whose reads are those of the test.
type thisProcess struct{ ownClientBroker }

func (thisProcess) pids() []int { return []int{os.Getpid()} }

func TestBacklogMustBeReadFromTheDevice(t *testing.T) {
	const messages, size = 16 << 10, 1024
	b := &run{broker: thisProcess{}, w: workload{size: size}, dir: t.TempDir()}
	path := filepath.Join(b.dir, "log")
	if err := os.WriteFile(path, make([]byte, messages*size), 0o600); err != nil {
		t.Fatal(err)
	}
	_, err := b.takeFromDisk(t.Context(), messages, func(context.Context, int64) (cost, error) { return cost{}, nil })
	if err == nil || !strings.Contains(err.Error(), "not on the disk") {
		t.Errorf("a server that read nothing got the error %v", err)
	}

	var stat unix.Statfs_t
	if err := unix.Statfs(b.dir, &stat); err != nil || stat.Type != unix.EXT4_SUPER_MAGIC {
		t.Skip("another file system may keep the file in memory, or compress it")
	}
	readLog := func(context.Context, int64) (cost, error) {
		_, err := os.ReadFile(path)
		return cost{}, err
	}
	for range 2 { // the first read brings the file back into the page cache
		if c, err := b.takeFromDisk(t.Context(), messages, readLog); err != nil || c.diskReadBytes < messages*size {
			t.Errorf("%d bytes were read from the device: %v", c.diskReadBytes, err)
		}
	}
}
