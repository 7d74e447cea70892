package main

import (
	"context"
	"fmt"
	"os"
	"strings"
	"time"
)

// writebackPatience is how long a server may send without writing to the disk.
const writebackPatience = 5 * time.Minute

// toDisk measures sends once the disk takes part. A server that leaves its flushes to the kernel first only fills memory.
func toDisk(ctx context.Context, b *run) (metrics, error) {
	if err := b.sendUntilWriteback(ctx); err != nil {
		return metrics{}, err
	}
	return sustained(ctx, b)
}

// sendUntilWriteback sends until a second in which the machine has written at least half as many bytes as were sent. It
// needs no sync first, because the previous run has ended with one.
func (b *run) sendUntilWriteback(ctx context.Context) error {
	producers, err := b.producers(ctx)
	if err != nil {
		return err
	}
	defer closeAll(producers)
	for more := until(time.Now().Add(writebackPatience)); more(); {
		before, err := bytesWrittenBack()
		if err != nil {
			return err
		}
		sent, _, err := b.send(ctx, producers, until(time.Now().Add(time.Second)))
		if err != nil {
			return err
		}
		if after, err := bytesWrittenBack(); err != nil || after-before >= b.w.leastStoredBytes(sent)/2 {
			return err
		}
	}
	return fmt.Errorf("the server has written too little to the disk within %v", writebackPatience)
}

// bytesWrittenBack returns how many bytes Linux has written from its page cache since it started.
func bytesWrittenBack() (int64, error) {
	text, err := os.ReadFile("/proc/vmstat")
	if err != nil {
		return 0, fmt.Errorf("this workload needs Linux: %w", err)
	}
	var pages int64
	_, value, _ := strings.Cut(string(text), "\nnr_written ")
	if _, err := fmt.Sscan(value, &pages); err != nil {
		return 0, fmt.Errorf("/proc/vmstat has no nr_written: %w", err)
	}
	return pages * int64(os.Getpagesize()), nil
}
