package snapshot

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/leasemq/leasemq/mmaplog"
)

const (
	suffix    = ".snap"
	tmpSuffix = ".tmp"
	asideMark = ".aside-"
)

// Store is a directory of snapshots. Only one goroutine at a time may call its methods.
type Store struct {
	fs  mmaplog.FS
	dir string
}

// NewStore returns the store for dir. It does not access the file system; Open creates the directory.
func NewStore(fs mmaplog.FS, dir string) *Store { return &Store{fs, dir} }

// Open creates the directory if it is missing, and removes the temporary files of unfinished snapshots.
func (s *Store) Open() error {
	if err := s.fs.MkdirAll(s.dir); err != nil {
		return fmt.Errorf("snapshot: %w", err)
	}
	if err := s.fs.SyncDir(filepath.Dir(s.dir)); err != nil {
		return fmt.Errorf("snapshot: %w", err)
	}
	names, err := s.fs.ReadDir(s.dir)
	if err != nil {
		return fmt.Errorf("snapshot: %w", err)
	}
	for _, name := range names {
		if strings.HasSuffix(name, suffix+tmpSuffix) {
			if err := s.fs.Remove(filepath.Join(s.dir, name)); err != nil {
				return fmt.Errorf("snapshot: remove an unfinished snapshot: %w", err)
			}
		}
	}
	return nil
}

// Path returns the file name of the snapshot at position, including the directory.
func (s *Store) Path(position uint64) string {
	return filepath.Join(s.dir, fmt.Sprintf("%020d%s", position, suffix))
}

func parseName(name string) (position uint64, ok bool) {
	digits, ok := strings.CutSuffix(name, suffix)
	if !ok || len(digits) != 20 {
		return 0, false
	}
	position, err := strconv.ParseUint(digits, 10, 64)
	return position, err == nil
}

// List returns the positions of all snapshots, newest first. It does not check their contents.
func (s *Store) List() ([]uint64, error) {
	names, err := s.fs.ReadDir(s.dir)
	if err != nil {
		return nil, fmt.Errorf("snapshot: %w", err)
	}
	var list []uint64
	for _, name := range names {
		if p, ok := parseName(name); ok {
			list = append(list, p)
		}
	}
	slices.Sort(list)
	slices.Reverse(list)
	return list, nil
}

// Remove durably deletes the snapshot at position.
func (s *Store) Remove(position uint64) error {
	err := s.fs.Remove(s.Path(position))
	if err == nil {
		err = s.fs.SyncDir(s.dir)
	}
	if err != nil {
		return fmt.Errorf("snapshot: %w", err)
	}
	return nil
}

// SetAside durably renames a snapshot that is damaged or belongs to another log, so that List omits it. It returns the
// new file name, and never overwrites a file.
func (s *Store) SetAside(position uint64) (string, error) {
	names, err := s.fs.ReadDir(s.dir)
	if err != nil {
		return "", fmt.Errorf("snapshot: %w", err)
	}
	path := s.Path(position)
	for n := 1; ; n++ {
		aside := filepath.Base(path) + asideMark + strconv.Itoa(n)
		if slices.Contains(names, aside) {
			continue
		}
		err := s.fs.Rename(path, filepath.Join(s.dir, aside))
		if err == nil {
			err = s.fs.SyncDir(s.dir)
		}
		if err != nil {
			return "", fmt.Errorf("snapshot: set aside: %w", err)
		}
		return aside, nil
	}
}

// OpenFile opens the snapshot at position for reading. The file stays readable even if the snapshot is removed.
func (s *Store) OpenFile(position uint64) (mmaplog.File, error) {
	f, err := s.fs.OpenFile(s.Path(position), os.O_RDONLY, 0)
	if err != nil {
		return nil, fmt.Errorf("snapshot: %w", err)
	}
	return f, nil
}
