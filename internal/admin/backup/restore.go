package backup

import (
	"archive/tar"
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/leasemq/internal/state/sites"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/system/durable"
	"github.com/leasemq/leasemq/internal/system/fileowner"
)

// A restore fills the directory restoringName inside the data directory, verifies the files, and moves them out.
// receipt.key is moved last. No broker starts on a log without it, so an incomplete restore cannot be used by mistake.
const restoringName = "restoring"

// placedBeforeKey lists what a restore moves into the data directory before the key, in order. The first file makes
// a broker more careful, so it must be durable before the log is.
var placedBeforeKey = []string{journal.CutFile(""), "log", "snapshots"}

// restorer fills a data directory.
type restorer struct {
	ctx        context.Context
	data       string
	began      time.Time
	options    []RestoreOption
	hasSegment bool            // store has been called for a segment
	files      map[string]File // the stored files, by name
	onProgress func(Progress)
	done       Progress
}

// RestoreOption says what the restored data directory is for. A backup that knows of other sites needs one.
type RestoreOption uint8

const (
	// NewIdentity is for a copy that runs beside the original, and replaces the receipt key. Clients then take the broker
	// for another cluster, and their receipts are invalid there.
	NewIdentity RestoreOption = iota + 1
	// ReplaceOriginal is for a copy that takes the place of the original, and keeps its identity.
	ReplaceOriginal
)

// ErrKnowsSites refuses a restore without a RestoreOption. Sites obey every broker that has their identity.
var ErrKnowsSites = errors.New("the backup knows of a standby or another site, so a copy that keeps its identity can stop production")

// FromDirectory restores the backup in from to the data directory data, which must be empty.
func FromDirectory(ctx context.Context, from, data string, tell func(Progress), options ...RestoreOption) (*Manifest, error) {
	m, err := openBackup(ctx, from)
	if err != nil {
		return nil, err
	}
	return restore(ctx, data, tell, options, func(r *restorer) (*Manifest, error) {
		return readLatest(ctx, from, m, func(m *Manifest) error { return r.copyFiles(from, m) })
	})
}

// copyFiles stores the files of the backup m from its directory. It keeps those that an earlier call stored for a
// previous backup, if m has them too.
func (r *restorer) copyFiles(from string, m *Manifest) error {
	r.done = Progress{AllFiles: len(m.Files), AllBytes: m.Bytes()}
	for name, got := range r.files {
		if want := m.file(name); want != nil && r.checkFile(want) == nil {
			r.done.Files, r.done.Bytes = r.done.Files+1, r.done.Bytes+got.Bytes
			continue
		}
		delete(r.files, name)
		if err := os.Remove(pathIn(r.data, restoringName+"/"+name)); err != nil {
			return err
		}
	}
	for _, x := range m.Files {
		if _, stored := r.files[x.Name]; stored {
			continue
		}
		f, err := os.Open(pathIn(from, x.Name))
		if err != nil {
			return err
		}
		err = r.store(x.Name, io.LimitReader(f, x.Bytes))
		f.Close()
		if err = cmp.Or(err, r.checkFile(&x)); err != nil {
			return err
		}
	}
	return nil
}

// FromStream restores a tar stream that ToStream wrote to the data directory data, which must be empty.
func FromStream(ctx context.Context, from io.Reader, data string, tell func(Progress), options ...RestoreOption) (*Manifest, error) {
	stream := bufio.NewReader(from)
	if err := checkUncompressed(stream); err != nil {
		return nil, err
	}
	return restore(ctx, data, tell, options, func(r *restorer) (*Manifest, error) {
		for in := tar.NewReader(stream); ; {
			h, err := in.Next()
			if err == io.EOF {
				return nil, fmt.Errorf("the stream ends without %s: it is cut off, or is not a backup", manifestName)
			}
			if err != nil {
				return nil, fmt.Errorf("the stream is cut off, or is not a backup: %w", err)
			}
			if h.Name == manifestName && h.Size <= 1<<30 {
				b, err := io.ReadAll(in)
				if err != nil {
					return nil, err
				}
				return parseManifest(b)
			}
			if err := checkName(h.Name); err != nil {
				return nil, err
			}
			if _, twice := r.files[h.Name]; twice || h.Typeflag != tar.TypeReg {
				return nil, fmt.Errorf("%q appears twice in the stream, or is not a regular file", h.Name)
			}
			if err := r.store(h.Name, in); errors.Is(err, io.ErrUnexpectedEOF) {
				return nil, fmt.Errorf("the stream is cut off: %w", err)
			} else if err != nil {
				return nil, err
			}
		}
	})
}

// checkUncompressed refuses a stream that begins with the magic number of a common compressor.
func checkUncompressed(stream *bufio.Reader) error {
	head, _ := stream.Peek(6) // the tar reader reports a short or broken stream
	for tool, magic := range map[string]string{
		"gzip": "\x1f\x8b", "zstd": "\x28\xb5\x2f\xfd", "bzip2": "BZh", "xz": "\xfd7zXZ\x00", "lz4": "\x04\x22\x4d\x18",
	} {
		if bytes.HasPrefix(head, []byte(magic)) {
			return fmt.Errorf("the stream is compressed with %s; pipe it through '%[1]s -dc' first", tool)
		}
	}
	return nil
}

// restore locks the data directory, calls fill to store the files, verifies them, and moves them into place.
func restore(ctx context.Context, data string, tell func(Progress), options []RestoreOption,
	fill func(*restorer) (*Manifest, error),
) (*Manifest, error) {
	if err := durable.MkdirAll(data); err != nil {
		return nil, err
	}
	if err := checkEmpty(data); err != nil {
		return nil, err
	}
	lock, err := lockDirectory(data)
	if err != nil {
		return nil, err
	}
	defer lock.Close()
	r := &restorer{ctx: ctx, data: data, began: time.Now(), options: options, files: map[string]File{}, onProgress: tell}
	if err := r.clear(); err != nil {
		return nil, err
	}
	m, err := fill(r)
	if err == nil {
		err = r.check(m)
	}
	if err == nil {
		err = r.checkSites()
	}
	origin := sites.Restored
	if err == nil && slices.Contains(options, NewIdentity) {
		origin = sites.NewIdentity // as for a drill, the original's move does not bind another cluster
		err = ReplaceKey(filepath.Join(data, restoringName))
	}
	if err != nil {
		return nil, errors.Join(err, r.clear())
	}
	if err := waitForEpoch(r); err != nil {
		return nil, errors.Join(err, r.clear())
	}
	return m, r.moveIntoPlace(origin)
}

// checkSites returns ErrKnowsSites if the files that are stored so far need a RestoreOption, and there is none.
func (r *restorer) checkSites() error {
	if len(r.options) > 0 {
		return nil
	}
	if site := ReadSite(r.ctx, filepath.Join(r.data, restoringName)); site.KnowsOthers() {
		return ErrKnowsSites
	}
	return r.ctx.Err()
}

// checkEmpty refuses a data directory that contains anything but the remains of an interrupted restore.
func checkEmpty(data string) error {
	names, err := namesIn(data)
	if err != nil || len(names) == 0 {
		return err
	}
	if Unfinished(data) {
		return nil
	}
	return fmt.Errorf("%w: %s has %s. A restore needs a directory of its own", ErrNotEmpty, data, names[0])
}

// Unfinished reports whether a data directory contains the remains of an interrupted restore and nothing else.
func Unfinished(data string) bool {
	names, err := namesIn(data)
	if err != nil || len(names) == 0 {
		return false
	}
	_, err = os.Lstat(pathIn(data, restoringName+"/"+keyName))
	placing := err == nil // if so, the other files may already have been moved
	found := false
	for _, name := range names {
		found = found || name == restoringName
		if name != restoringName && !(placing && slices.Contains(placedBeforeKey, name)) {
			return false
		}
	}
	return found
}

// clear deletes the files of an incomplete restore.
func (r *restorer) clear() error {
	names := []string{restoringName}
	if Unfinished(r.data) {
		names = []string{"log", "snapshots", journal.CutFile(""), restoringName}
	}
	for _, name := range names {
		if err := os.RemoveAll(filepath.Join(r.data, name)); err != nil {
			return err
		}
	}
	return nil
}

// store writes a file to the directory restoringName, and records its size and checksum.
func (r *restorer) store(name string, from io.Reader) error {
	// The snapshots precede the log, so an operator in a hurry is usually refused before the long part of the copy.
	if strings.HasPrefix(name, "log/") && !r.hasSegment {
		r.hasSegment = true
		if err := r.checkSites(); err != nil {
			return err
		}
	}
	path := pathIn(r.data, restoringName+"/"+name)
	for _, dir := range []string{"log", "snapshots"} {
		if err := os.MkdirAll(filepath.Join(r.data, restoringName, dir), 0o700); err != nil {
			return err
		}
	}
	f, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer f.Close()
	x := File{Name: name}
	r.files[name] = x // an incomplete file must be known too, so that it can be removed
	to := writerFunc(func(b []byte) (int, error) {
		x.CRC = crc32.Update(x.CRC, castagnoli, b)
		x.Bytes += int64(len(b))
		r.done.Bytes += int64(len(b))
		r.progress()
		if err := r.ctx.Err(); err != nil {
			return 0, err
		}
		return f.Write(b)
	})
	if _, err := io.CopyBuffer(to, from, make([]byte, 1<<20)); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	r.files[name] = x
	r.done.Files++
	return f.Sync()
}

type writerFunc func(b []byte) (int, error)

func (f writerFunc) Write(b []byte) (int, error) { return f(b) }

func (r *restorer) progress() {
	if r.onProgress != nil {
		r.onProgress(r.done)
	}
}

// check compares the stored files with the manifest, and extends the last segment to its full length. It also refuses a
// clock that is behind the time of the backup.
func (r *restorer) check(m *Manifest) error {
	for i := range m.Files {
		want := &m.Files[i]
		if err := r.checkFile(want); err != nil {
			return err
		}
		if err := padSegment(filepath.Join(r.data, restoringName), want, m.size(want)); err != nil {
			return err
		}
	}
	if len(r.files) != len(m.Files) {
		return fmt.Errorf("the backup has %d files, and %s lists %d", len(r.files), manifestName, len(m.Files))
	}
	if behind := time.Until(m.Time); behind > 0 {
		return fmt.Errorf("the clock of this machine is %v behind the time of the backup (%s). Fencing tokens grow with the clock: set it, then restore",
			behind.Round(time.Second), m.Time.Format(time.RFC3339))
	}
	return nil
}

// checkFile compares a stored file with its description in the manifest.
func (r *restorer) checkFile(want *File) error {
	switch got, ok := r.files[want.Name]; {
	case !ok:
		return fmt.Errorf("the backup lacks %s", want.Name)
	case got.Bytes != want.Bytes || got.CRC != want.CRC:
		return fmt.Errorf("the backup is damaged: %s has %d bytes with checksum %08x, but should have %d with %08x", want.Name, got.Bytes, got.CRC, want.Bytes, want.CRC)
	}
	return nil
}

// ReplaceKey overwrites the receipt key in a directory with a random one: see NewIdentity.
func ReplaceKey(dir string) error {
	key := make([]byte, keyBytes-crc32.Size)
	rand.Read(key)
	key = binary.LittleEndian.AppendUint32(key, crc32.Checksum(key, castagnoli))
	if err := durable.WriteFile(pathIn(dir, keyName), key); err != nil {
		return err
	}
	return fileowner.Inherit(pathIn(dir, keyName))
}

// padSegment writes the zeros after the end of the log, so that their disk space is allocated.
func padSegment(dir string, x *File, size int64) error {
	if x.Bytes == size {
		return nil
	}
	f, err := os.OpenFile(pathIn(dir, x.Name), os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	zeroes := make([]byte, 1<<20)
	for at := x.Bytes; at < size && err == nil; at += int64(len(zeroes)) {
		_, err = f.WriteAt(zeroes[:min(int64(len(zeroes)), size-at)], at)
	}
	if err == nil {
		err = f.Sync()
	}
	return cmp.Or(err, f.Close())
}

// waitForEpoch is a variable so that the tests that restore many backups need not wait.
var waitForEpoch = (*restorer).awaitEpoch

func (r *restorer) awaitEpoch() error { return AwaitEpoch(r.ctx, r.began) }

// AwaitEpoch waits until a broker that starts now issues higher fencing tokens than one that started before the given
// time, even if that one started twice in a second. Until 2033, that is at most two seconds after that time.
func AwaitEpoch(ctx context.Context, after time.Time) error {
	for journal.EpochAt(time.Now()) <= journal.EpochAt(after)+1 {
		select {
		case <-time.After(20 * time.Millisecond):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// moveIntoPlace moves the restored files into the data directory, the key last. origin is for journal.CutFile.
func (r *restorer) moveIntoPlace(origin string) error {
	from := filepath.Join(r.data, restoringName)
	// Clients may know of records that are newer than the backup.
	if err := durable.WriteFile(journal.CutFile(from), []byte(origin)); err != nil {
		return err
	}
	for _, path := range []string{from, filepath.Join(r.data, lockName)} {
		if err := fileowner.Inherit(path); err != nil {
			return err
		}
	}
	for _, dir := range []string{filepath.Join(from, "log"), filepath.Join(from, "snapshots"), from} {
		if err := durable.SyncDir(dir); err != nil {
			return err
		}
	}
	for _, name := range append(slices.Clone(placedBeforeKey), keyName) {
		if err := os.Rename(filepath.Join(from, name), filepath.Join(r.data, name)); err != nil {
			return err
		}
		if err := durable.SyncDir(r.data); err != nil {
			return err
		}
		afterStep()
	}
	if err := os.Remove(from); err != nil {
		return err
	}
	return durable.SyncDir(r.data)
}
