package backup

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/storage/snapshot"
	"github.com/leasemq/leasemq/internal/system/durable"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// ToDirectory updates a backup in four steps. The directory holds a complete backup whenever the process is
// interrupted, if it held one before.
//
//  1. It writes backup.part: the new manifest without files, and then one line for each file that can be reused.
//  2. It copies each missing file to NAME.tmp, renames that to NAME, or to NAME.new if the old backup has a NAME,
//     and adds a line to backup.part.
//  3. It writes the new manifest to backup.next. This commits the new backup.
//  4. It renames each NAME.new to NAME and backup.next to backup.json, and deletes the files that are not listed.
//
// After an interruption before step 3, the next run reuses the files that backup.part lists. After a later one,
// completeCommit performs the renames.
const (
	nextName = "backup.next"
	partName = "backup.part"
	lockName = "LOCK"
	newMark  = ".new"
	tmpMark  = ".tmp"
)

var errInUse = errors.New("in use by another leasemq")

// afterStep is called between two changes to a directory, so that tests can simulate a crash there.
var afterStep = func() {}

// Report describes a completed backup.
type Report struct {
	*Manifest
	Copied  int64    // bytes read from the broker; the other files were reused
	Damaged []string // files of the previous backup that were damaged or missing, and were replaced by intact ones
	Lost    []Damage // the places of the broker's log of which the backup has no good copy; they do not prevent a restore
	// Unchecked says that the broker writes a newer format, whose records were copied without a check.
	Unchecked bool
}

// target is the directory of a backup that is being updated.
type target struct {
	dir  string
	old  *Manifest        // the previous backup, or nil
	have map[string]entry // by name: the files that are reused or already copied
	part *os.File         // backup.part, open for appending

	damaged []string // listed files that are missing, fail their checksum or have damaged contents
	lost    []Damage
}

// entry is a line of backup.part.
type entry struct {
	File
	New bool `json:"new,omitempty"` // the file is stored as NAME.new
}

// ToDirectory creates a backup of the broker in dir, or updates the existing one. After an error the previous backup is
// intact, and the next call reuses the files that were copied.
func ToDirectory(ctx context.Context, c *client.Client, dir string, o Options) (*Report, error) {
	t := &target{dir: dir, have: map[string]entry{}}
	if err := durable.MkdirAll(dir); err != nil {
		return nil, err
	}
	if err := checkTarget(dir); err != nil {
		return nil, err
	}
	lock, err := lockDirectory(dir)
	if err != nil {
		return nil, err
	}
	defer lock.Close()
	s, known, err := t.open(ctx, c, o)
	if err != nil {
		return nil, err
	}
	defer s.end()
	parts := s.parts()
	if err := t.begin(ctx, s, known, parts); err != nil {
		return nil, err
	}
	defer t.part.Close()
	m := s.manifest()
	for i := range parts {
		p := &parts[i]
		if there, ok := t.have[p.Name]; ok {
			if p.File = there.File; p.of == protocol.BackupSnapshot && p.Intact {
				err = s.checker.noteStoredSnapshot(pathIn(dir, there.path()), &p.File)
			}
		} else {
			err = t.copy(ctx, s, p)
		}
		if errors.Is(err, errDamaged) {
			return nil, fmt.Errorf("%w. An earlier backup in %s is unchanged. Check the broker's disk and its log messages", err, dir)
		} else if err != nil {
			return nil, fmt.Errorf("%w. What was copied stays in %s, and the next backup goes on from there", err, dir)
		}
		m.Files = append(m.Files, p.File)
	}
	if err := t.commit(m); err != nil {
		return nil, err
	}
	s.complete = !o.forStandby
	slices.Sort(t.damaged)
	replaced := slices.DeleteFunc(slices.Compact(t.damaged), func(name string) bool { f := m.file(name); return f != nil && !f.Intact })
	return &Report{m, s.done.Bytes, replaced, t.lost, s.checker.skipped}, nil
}

// open verifies the existing files, and then begins the backup on the broker. The order matters, because the broker
// ends a backup that is idle for a minute. known is as for load.
func (t *target) open(ctx context.Context, c *client.Client, o Options) (s *source, known *Manifest, err error) {
	if known, err = t.load(); err != nil {
		return nil, nil, err
	}
	for {
		if err := t.dropDamaged(ctx, known, o.Check); err != nil {
			return nil, nil, err
		}
		s, err = begin(ctx, c, known, o)
		if err != nil || !s.lacks(known) || t.old == nil {
			return s, known, err
		}
		if known == t.old {
			s, err = t.beginAtAnotherLeader(ctx, c, s)
			return s, known, err
		}
		// An interrupted run copied records that this broker lacks. The broker may have been restored from the previous
		// backup, so try again from that one.
		s.end()
		known = t.useOld()
	}
}

// beginAtAnotherLeader finds out whether s comes from a later leader of the cluster that the old backup came from.
// Nodes have the same records with different checksums, so s then continues the old backup, but with its own snapshots.
func (t *target) beginAtAnotherLeader(ctx context.Context, c *client.Client, s *source) (*source, error) {
	same, err := s.hasLastRecordOf(ctx, t.old, t.dir)
	if err == nil && !same {
		return s, nil
	}
	s.end() // the read has let the broker delete the log before that record
	if err != nil {
		return nil, err
	}
	if s, err = begin(ctx, c, t.old, s.o); err == nil {
		s.otherLeader = true
	}
	return s, err
}

// dropDamaged removes the missing and damaged files from t.have. It verifies the checksums of the files whose
// modification time has changed, or of all files. It checks the contents of those that are not known to be intact.
func (t *target) dropDamaged(ctx context.Context, m *Manifest, all bool) error {
	var contents checker
	for name, x := range t.have {
		path := pathIn(t.dir, x.path())
		info, err := os.Lstat(path)
		good := err == nil && info.Mode().IsRegular() && info.Size() == m.size(&x.File)
		if good && (all || name == keyName || info.ModTime().UnixNano() != x.ModifiedNs) {
			good = m.verify(ctx, path, &x.File, func(int) {}) == nil
		}
		if good && !x.Intact {
			contents.newest = snapshot.Head{} // an interrupted run may have files of two nodes
			found, err := contents.checkFile(path, &x.File)
			good = err == nil && len(found) == 0
		}
		if err := ctx.Err(); err != nil {
			return err
		}
		if !good {
			delete(t.have, name)
			t.damaged = append(t.damaged, name)
			continue
		}
		x.ModifiedNs = info.ModTime().UnixNano()
		t.have[name] = x
	}
	return nil
}

// IsIn reports whether a directory holds a complete or partial backup. Only ToDirectory may write to such a directory.
func IsIn(dir string) bool {
	return slices.ContainsFunc([]string{manifestName, nextName, partName}, func(name string) bool {
		_, err := os.Lstat(filepath.Join(dir, name))
		return err == nil
	})
}

// RefuseWrite returns an error if dir holds a backup. Commands call it before they write to a data directory.
func RefuseWrite(dir string) error {
	if !IsIn(dir) {
		return nil
	}
	return fmt.Errorf(
		"this is a backup, and writing to it would ruin it. Restore it first: leasemq restore %s --data DIR", dir)
}

// ErrNotEmpty means that the destination of a backup or a restore contains unrelated files.
var ErrNotEmpty = errors.New("the directory is not empty")

// checkTarget refuses a directory that has files but no backup, because a backup deletes old files in its directory.
func checkTarget(dir string) error {
	names, err := namesIn(dir)
	if err != nil || len(names) == 0 || IsIn(dir) {
		return err
	}
	return fmt.Errorf("%w, and has no backup: %s has %s", ErrNotEmpty, dir, names[0])
}

// namesIn lists a directory, except for the names that an unused directory may have: those that the file system creates,
// or a broker or a first backup that failed to start. Brokers up to version 0.11 wrote the file "made".
func namesIn(dir string) (names []string, err error) {
	list, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	unused := []string{"lost+found", lockName, "made", partName + tmpMark}
	for _, x := range list {
		if !slices.Contains(unused, x.Name()) {
			names = append(names, x.Name())
		}
	}
	return names, nil
}

func lockDirectory(dir string) (interface{ Close() error }, error) {
	lock, err := mmaplog.OS.Lock(filepath.Join(dir, lockName))
	if held, ok := errors.AsType[*mmaplog.LockedError](err); ok {
		return nil, fmt.Errorf("%s is %w, process %d", dir, errInUse, held.PID)
	}
	return lock, err
}

// load completes an interrupted commit, and fills t.have with the files that may be reused. known is the manifest of
// the run that copied them: the interrupted run if there is one, and otherwise the previous backup. It is nil for a new
// directory.
func (t *target) load() (known *Manifest, err error) {
	if err := completeCommit(t.dir); err != nil {
		return nil, err
	}
	if t.old, err = readManifest(pathIn(t.dir, manifestName)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%s: %w. Back up to another directory to start again", t.dir, err)
	}
	b, err := os.ReadFile(pathIn(t.dir, partName))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	for i, line := range bytes.Split(b, []byte("\n")) {
		if i == 0 {
			if first := new(Manifest); json.Unmarshal(line, first) == nil && first.Format == format {
				known = first
				continue
			}
			break
		}
		var x entry
		if json.Unmarshal(line, &x) != nil || checkName(x.Name) != nil {
			break // the incomplete last line of a run that was killed
		}
		t.have[x.Name] = x
	}
	if known == nil && t.old != nil {
		known = t.useOld()
	}
	return known, nil
}

// useOld discards the files of an interrupted run from t.have, and continues from the previous backup.
func (t *target) useOld() *Manifest {
	clear(t.have)
	for _, f := range t.old.Files {
		t.have[f.Name] = entry{File: f}
	}
	return t.old
}

// begin checks that the existing backup comes from this broker, deletes the files that neither the previous nor the new
// backup needs, and writes backup.part.
func (t *target) begin(ctx context.Context, s *source, known *Manifest, parts []part) error {
	key := new(bytes.Buffer)
	if _, err := s.copyChecked(ctx, key, &parts[0]); err != nil {
		return err
	}
	s.done = Progress{}
	old, ok := t.have[keyName]
	// Compare the bytes. A key file ends with its own checksum, so all key files have the same CRC.
	if b, err := os.ReadFile(pathIn(t.dir, old.path())); ok && err == nil && !bytes.Equal(b, key.Bytes()) {
		return fmt.Errorf("%s has a backup of another broker: choose another directory", t.dir)
	}
	if t.old != nil && s.lacks(known) {
		return fmt.Errorf("the backup in %s, of %s, holds newer data than this broker, as when the broker was restored from an older backup, or its log was repaired or is damaged there. "+
			"The backup stays as it is: choose another directory, or restore the broker from this one", t.dir, t.old.Time.Format(time.RFC3339))
	}
	if t.old != nil && !ok && !s.Continues {
		return fmt.Errorf("%s in %s is damaged, so the backup there may be of another broker: choose another directory", keyName, t.dir)
	}
	kept := t.reusable(s, parts)
	for i := range parts {
		if _, ok := kept[parts[i].Name]; !ok {
			s.done.AllFiles++
			s.done.AllBytes += parts[i].Bytes
		}
	}
	t.have = kept
	if err := t.clear(); err != nil {
		return err
	}
	first, _ := json.Marshal(s.manifest())
	lines := append(first, '\n')
	for _, x := range kept {
		lines = append(lines, x.line()...)
	}
	if err := durable.WriteFile(pathIn(t.dir, partName), lines); err != nil {
		return err
	}
	// These come after backup.part, without which the next run would take them for unrelated files.
	for _, dir := range []string{"log", "snapshots"} {
		if err := durable.MkdirAll(filepath.Join(t.dir, dir)); err != nil {
			return err
		}
	}
	var err error
	afterStep()
	t.part, err = os.OpenFile(pathIn(t.dir, partName), os.O_WRONLY|os.O_APPEND, 0)
	return err
}

// reusable returns the files that need not be copied again.
//
// A segment of one node can stand beside those of another. A snapshot, however, names the checksum of the last record
// before it, so the segment with that record must come from the same node as the snapshot.
func (t *target) reusable(s *source, parts []part) map[string]entry {
	kept := map[string]entry{}
	var newSnapshots []uint64
	for _, p := range parts { // snapshots come before segments
		there, ok := t.have[p.Name]
		switch p.of {
		case protocol.BackupSnapshot:
			if ok = ok && there.Bytes == p.Bytes && s.Continues; !ok {
				newSnapshots = append(newSnapshots, p.position)
			}
		case protocol.BackupLog:
			endsHere := func(snapshot uint64) bool {
				return p.position < snapshot && snapshot <= p.position+s.SegmentBytes+mmaplog.FirstPosition
			}
			ok = ok && there.Bytes == p.Bytes && p.complete && (s.Continues || s.otherLeader) &&
				!slices.ContainsFunc(newSnapshots, endsHere)
		}
		if ok {
			kept[p.Name] = there
		}
	}
	return kept
}

func (x entry) line() []byte {
	b, _ := json.Marshal(x)
	return append(b, '\n')
}

func (x *entry) path() string {
	if x.New {
		return x.Name + newMark
	}
	return x.Name
}

// clear removes the files of an earlier run that belong neither to the previous backup nor to the new one.
func (t *target) clear() error {
	return t.remove(func(name string) bool {
		plain, isNew := strings.CutSuffix(name, newMark)
		if x, ok := t.have[plain]; ok && x.New == isNew {
			return true
		}
		return t.old != nil && t.old.file(name) != nil
	})
}

// remove deletes the backup files for which keep returns false. It ignores files with other names.
func (t *target) remove(keep func(name string) bool) error {
	for _, dir := range []string{"log", "snapshots", "."} {
		list, err := os.ReadDir(filepath.Join(t.dir, dir))
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return err
		}
		for _, x := range list {
			name := filepath.ToSlash(filepath.Join(dir, x.Name()))
			if checkName(strings.TrimSuffix(strings.TrimSuffix(name, tmpMark), newMark)) != nil || keep(name) {
				continue
			}
			afterStep()
			if err := os.Remove(pathIn(t.dir, name)); err != nil {
				return err
			}
		}
	}
	return nil
}

// copy copies a file from the broker, and adds it to backup.part.
func (t *target) copy(ctx context.Context, s *source, p *part) error {
	tmp := pathIn(t.dir, p.Name+tmpMark)
	f, err := os.OpenFile(tmp, os.O_CREATE|os.O_TRUNC|os.O_RDWR, 0o600)
	if err != nil {
		return err
	}
	found, err := s.copyChecked(ctx, f, p)
	if err == nil && len(found) > 0 && t.old != nil && t.old.file(p.Name) != nil {
		found, err = t.keepGoodRecords(s, f, p, found)
	}
	t.lost, err = append(t.lost, found...), cmp.Or(err, s.checker.refuseFatal(found))
	if err == nil {
		err = f.Truncate(s.manifest().size(&p.File)) // the zeros after the end of the log become a hole
	}
	if err == nil {
		err = f.Sync()
	}
	if err = cmp.Or(err, f.Close()); err != nil {
		os.Remove(tmp)
		return err
	}
	info, err := os.Lstat(tmp)
	if err != nil {
		return err
	}
	p.ModifiedNs = info.ModTime().UnixNano()
	afterStep()
	x := entry{File: p.File, New: t.old != nil && t.old.file(p.Name) != nil}
	if err := os.Rename(tmp, pathIn(t.dir, x.path())); err != nil {
		return err
	}
	t.have[p.Name] = x
	afterStep()
	_, err = t.part.Write(x.line())
	return err
}

// keepGoodRecords repairs the new copy f of a segment from the previous backup. It returns the damage that remains.
func (t *target) keepGoodRecords(s *source, f *os.File, p *part, found []Damage) ([]Damage, error) {
	if err := fillFromEarlier(f, found, pathIn(t.dir, p.Name), t.old.file(p.Name)); err != nil {
		return nil, err
	}
	sum := crc32.New(castagnoli)
	if _, err := io.Copy(sum, io.NewSectionReader(f, 0, p.Bytes)); err != nil {
		return nil, err
	}
	p.CRC = sum.Sum32()
	return s.checker.checkFile(f.Name(), &p.File)
}

// commit replaces the previous backup with m, and deletes the files that m does not list.
func (t *target) commit(m *Manifest) error {
	for _, dir := range []string{"log", "snapshots", "."} {
		if err := durable.SyncDir(filepath.Join(t.dir, dir)); err != nil {
			return err
		}
	}
	if err := durable.WriteFile(pathIn(t.dir, nextName), m.encode()); err != nil {
		return err
	}
	afterStep()
	if err := completeCommit(t.dir); err != nil {
		return err
	}
	return t.remove(func(name string) bool { return m.file(name) != nil })
}

// completeCommit performs the renames of a committed backup. It does nothing if there is no backup.next. The
// caller must hold the lock of dir.
func completeCommit(dir string) error {
	m, err := readManifest(pathIn(dir, nextName))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("%s: %w", dir, err)
	}
	for _, f := range m.Files {
		if err := os.Rename(pathIn(dir, f.Name+newMark), pathIn(dir, f.Name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		afterStep()
	}
	for _, sub := range []string{"log", "snapshots", "."} {
		if err := durable.SyncDir(filepath.Join(dir, sub)); err != nil {
			return err
		}
	}
	if err := os.Remove(pathIn(dir, partName)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	afterStep()
	if err := os.Rename(pathIn(dir, nextName), pathIn(dir, manifestName)); err != nil {
		return err
	}
	return durable.SyncDir(dir)
}
