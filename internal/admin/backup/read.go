package backup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"time"
)

// Readers of a backup directory take no lock, so that they never make a scheduled backup fail. That backup may
// therefore replace or delete the files that they are about to read.

const (
	// commitWait is how long a reader waits for the commit of a running backup, which only renames files.
	commitWait  = 30 * time.Second
	commitPause = 20 * time.Millisecond
)

// readLatest calls read for m, which is the backup in dir. If read fails and a newer backup has replaced m, it calls
// read for that one. It returns the backup that was read.
func readLatest(ctx context.Context, dir string, m *Manifest, read func(*Manifest) error) (*Manifest, error) {
	for {
		err := read(m)
		if err == nil {
			return m, nil
		}
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
		latest, openErr := openBackup(ctx, dir)
		if openErr != nil || bytes.Equal(latest.encode(), m.encode()) {
			return nil, err
		}
		m = latest
	}
}

// openBackup returns the manifest of the backup in dir, after a running or interrupted commit is complete.
func openBackup(ctx context.Context, dir string) (*Manifest, error) {
	if err := awaitCommit(ctx, dir); err != nil {
		return nil, err
	}
	m, err := readManifest(pathIn(dir, manifestName))
	if errors.Is(err, fs.ErrNotExist) {
		if _, part := os.Stat(pathIn(dir, partName)); part == nil {
			return nil, fmt.Errorf("the backup in %s is not complete: run 'leasemq backup' again to continue it", dir)
		}
		return nil, fmt.Errorf("there is no backup in %s: it has no %s", dir, manifestName)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", dir, err)
	}
	return m, nil
}

// awaitCommit waits for the commit of a running backup, or completes that of an interrupted one. It takes the lock of
// dir only if there is a commit to complete, because a backup may be on a read-only file system.
func awaitCommit(ctx context.Context, dir string) error {
	for began := time.Now(); ; {
		if _, err := os.Lstat(pathIn(dir, nextName)); errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		lock, err := lockDirectory(dir)
		if err == nil {
			defer lock.Close()
			return completeCommit(dir)
		}
		if !errors.Is(err, errInUse) || time.Since(began) > commitWait {
			return err
		}
		select {
		case <-time.After(commitPause):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
