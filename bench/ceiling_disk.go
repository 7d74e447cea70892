package bench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/leasemq/leasemq/internal/bench/rig"
)

// onFile calls do with a new file in a temporary directory below dir, and then removes both.
func onFile(dir string, do func(*os.File) error) (err error) {
	dir, err = os.MkdirTemp(dir, "leasemq-bench-")
	if err != nil {
		return fmt.Errorf("bench: %w", err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	f, err := os.OpenFile(filepath.Join(dir, "disk"), os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return fmt.Errorf("bench: %w", err)
	}
	defer f.Close()
	return do(f)
}

// writeLoop alternates between writing a chunk and flushing it, until the time is over.
func writeLoop(ctx context.Context, f *os.File, chunk []byte, size int, lane *Lane, until time.Time) error {
	return writeChunks(ctx, f, chunk, size, lane, until, func() error { return rig.SyncData(f) })
}

// writtenAhead is roughly the most unflushed data that writeAhead allows, like a broker with --fsync interval.
const writtenAhead = 256 << 20

// writeAhead writes until the time is over, while another goroutine flushes continuously. The lane's clock stops after
// the last flush.
func writeAhead(ctx context.Context, f *os.File, chunk []byte, size int, lane *Lane, until time.Time) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	written := make(chan struct{}, max(writtenAhead/len(chunk), 1))
	var flushing sync.WaitGroup
	flushing.Go(func() {
		for range written {
			for len(written) > 0 {
				<-written // the next flush covers this write too
			}
			if err := rig.SyncData(f); err != nil {
				cancel(fmt.Errorf("bench: %w", err))
			}
		}
	})
	err := writeChunks(ctx, f, chunk, size, lane, until, func() error {
		written <- struct{}{}
		return nil
	})
	close(written)
	flushing.Wait()
	lane.Flushed(time.Now())
	if err == nil {
		err = context.Cause(ctx) // the last flush may have failed
	}
	return err
}

// writeChunks appends chunks to a file and calls then after each. The recorded latency covers both steps. It writes at
// least one chunk, so that a run always has a result.
func writeChunks(ctx context.Context, f *os.File, chunk []byte, size int, lane *Lane, until time.Time, then func() error) error {
	record := lane.Recorder()
	for now, at := time.Now(), int64(0); (at == 0 || now.Before(until)) && ctx.Err() == nil; at += int64(len(chunk)) {
		if _, err := f.WriteAt(chunk, at); err != nil {
			return fmt.Errorf("bench: %w", err)
		}
		if err := then(); err != nil {
			return fmt.Errorf("bench: %w", err)
		}
		done := time.Now()
		record.Record(now, done.Sub(now), max(len(chunk)/size, 1))
		lane.End(done)
		now = done
	}
	return context.Cause(ctx)
}
