package backup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/state/sites"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/system/durable"
)

// A standby's first copy is a backup inside its data directory, whose files are then moved into place. The copy
// therefore resumes as a backup does, and needs its space only once. The caller locks the data directory, and keeps
// brokers out of it.
const seedName = "first-copy"

// CheckUnused returns an error that wraps ErrNotEmpty if a directory has files of its own, apart from the named ones.
func CheckUnused(dir string, except ...string) error {
	names, err := namesIn(dir)
	if names = slices.DeleteFunc(names, func(name string) bool { return slices.Contains(except, name) }); len(names) > 0 {
		return fmt.Errorf("%w: %s contains %q", ErrNotEmpty, dir, names[0])
	}
	return err
}

// CopySeed makes or resumes the first copy of a standby in data. The broker does not count it as a backup.
func CopySeed(ctx context.Context, c *client.Client, data string, o Options) (*Report, error) {
	dir := filepath.Join(data, seedName)
	o.forStandby = true
	r, err := ToDirectory(ctx, c, dir, o)
	if err != nil {
		return nil, err
	}
	for i := range r.Files {
		if err := padSegment(dir, &r.Files[i], r.size(&r.Files[i])); err != nil {
			return nil, err
		}
	}
	return r, nil
}

// PlaceSeed moves the files of a finished CopySeed into place. It may be repeated, even after it has succeeded.
func PlaceSeed(data string) error {
	dir := filepath.Join(data, seedName)
	if _, err := os.Lstat(dir); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	// Clients may know of records that never reach the standby. Whichever broker first leads on this data is a promoted one.
	if err := durable.WriteFile(journal.CutFile(data), []byte(sites.Promoted)); err != nil {
		return err
	}
	for _, name := range []string{"log", "snapshots", keyName} {
		if err := os.Rename(filepath.Join(dir, name), filepath.Join(data, name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		afterStep()
	}
	if err := durable.SyncDir(data); err != nil {
		return err
	}
	if err := os.RemoveAll(dir); err != nil {
		return err
	}
	return durable.SyncDir(data)
}

// CopyKey writes the receipt key of the broker behind c to a data directory.
func CopyKey(ctx context.Context, c *client.Client, data string) error {
	s, err := begin(ctx, c, nil, Options{})
	if err != nil {
		return err
	}
	defer s.end()
	var key bytes.Buffer
	if _, err := s.copyChecked(ctx, &key, &s.parts()[0]); err != nil {
		return err
	}
	return durable.WriteFile(pathIn(data, keyName), key.Bytes())
}
