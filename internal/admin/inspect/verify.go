package inspect

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/quorum"
	"github.com/leasemq/leasemq/internal/storage/snapshot"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/mmaplog"
)

// Verify checks a data directory and reports damage in the Report. It changes nothing and takes no lock. It returns an
// error only if it cannot perform the check, for example because there is no log, a read fails, or a newer release
// wrote the log.
//
// The order of the steps makes it safe to run beside a broker. Verify first opens the segment files, so that they stay
// readable if the broker deletes them. It then reads the snapshots, which the broker keeps until newer ones exist, and
// lists the index files. Finally it reads the log sequentially, and compares the index files with it.
func Verify(ctx context.Context, dir string) (*Report, error) {
	if quorum.AwaitsCopy(mmaplog.OS, dir) {
		report := newReport(dir)
		report.Good, report.HowItEnds = true, "not checked: the copy is not complete"
		report.note(Finding{
			What: "this node has not finished copying the data of its cluster; start it, and it continues the copy",
			File: filepath.Join(dir, quorum.StateFile),
		})
		return report, nil
	}
	return verify(ctx, mmaplog.OS, dir, true)
}

// VerifyBackup is like Verify for a backup, which has no queue index because recovery rebuilds it. It reads only the
// segments and snapshots that are listed in files, with paths relative to dir. Any others were left by a later backup
// that was interrupted.
func VerifyBackup(ctx context.Context, dir string, files []string) (*Report, error) {
	listed := listedFiles{mmaplog.OS, map[string]bool{}}
	for _, name := range files {
		listed.paths[filepath.Join(dir, name)] = true
	}
	return verify(ctx, listed, dir, false)
}

// listedFiles is a file system whose directory listings contain only the given paths.
type listedFiles struct {
	mmaplog.FS
	paths map[string]bool
}

func (l listedFiles) ReadDir(dir string) ([]string, error) {
	names, err := l.FS.ReadDir(dir)
	return slices.DeleteFunc(names, func(name string) bool { return !l.paths[filepath.Join(dir, name)] }), err
}

func verify(ctx context.Context, disk mmaplog.FS, dir string, index bool) (*Report, error) {
	r, err := mmaplog.OpenReader(disk, dir)
	if err != nil {
		return nil, err
	}
	defer r.Close()
	v := &verifier{ctx: ctx, disk: disk, dir: dir, r: r, report: newReport(dir), seen: map[Finding]struct{}{}}
	steps := []func() error{v.listSegments, v.readSnapshots, v.listIndex, v.scanLog, v.checkSegments, v.recheckSnapshots, v.checkIndex, v.nameDamaged, v.checkReceiptKey, v.finish}
	if !index {
		steps = []func() error{v.listSegments, v.readSnapshots, v.scanLog, v.checkSegments, v.recheckSnapshots, v.nameDamaged, v.checkReceiptKey, v.finish}
	}
	for _, step := range steps {
		if err := step(); err != nil {
			return nil, err
		}
		if err := ctx.Err(); err != nil {
			return nil, err
		}
	}
	return v.report, nil
}

type verifier struct {
	ctx    context.Context
	disk   mmaplog.FS
	dir    string
	r      *mmaplog.Reader
	report *Report
	seen   map[Finding]struct{} // locations of damage that was already reported

	good      []snapshotState // readable snapshots that match the log, sorted by position
	unmatched []snapshotState // readable snapshots that did not match the log when it was opened
	files     []indexFile
	tally     *tally
	tail      mmaplog.Tail
	damage    []damagedRange

	noIndex bool // the directory of the queue index does not exist
}

func (v *verifier) snapshotDir() string { return filepath.Join(v.dir, snapshotDirName) }

func (v *verifier) belongsToCluster() bool {
	return errors.Is(quorum.RefuseMember(v.disk, v.dir), quorum.ErrMember)
}

// listSegments adds the segment counts to the report, and classifies the other files in the log directory.
func (v *verifier) listSegments() error {
	infos := v.r.Segments()
	v.report.Segments, v.report.SegmentBytes, v.report.First = len(infos), v.r.SegmentBytes(), v.r.First()
	dir := filepath.Join(v.dir, logDirName)
	return v.otherFiles(dir, func(name string) bool {
		digits, ok := strings.CutSuffix(name, ".log")
		return ok && len(digits) == 20
	}, func(name string) bool { _, aside := parseAside(name); return aside })
}

// checkSegments reports problems with the names, sizes and headers of segments, except those that the scan of the log
// has already reported.
func (v *verifier) checkSegments() error {
	size := uint64(v.r.SegmentBytes())
	expected := v.r.First() - min(v.r.First(), firstPosition)
	for _, s := range v.r.Segments() {
		stray := s.Base%size != 0
		f := Finding{What: "the segment is damaged: " + s.Problem, File: s.Path, Position: s.Base}
		if !stray && s.Base != expected { // there is a gap before this segment
			f.What = "segments are missing: " + filepath.Base(s.Path) + " is there, and " + s.Problem
			f.File, _ = v.placeOf(expected)
			f.Position = expected
		}
		if !stray {
			expected = s.Base + size
		}
		if s.Problem != "" {
			v.reportDamage(f)
		}
	}
	return nil
}

// otherFiles classifies the files in dir that known rejects. It lists those that were moved aside, and adds a note for
// each of the others.
func (v *verifier) otherFiles(dir string, known, aside func(name string) bool) error {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	for _, e := range entries {
		path := filepath.Join(dir, e.Name())
		switch name := e.Name(); {
		case known(name):
		case aside(name):
			v.report.Aside = append(v.report.Aside, path)
		case strings.HasSuffix(name, ".tmp"):
			v.report.note(Finding{What: "the file is unfinished; the next start removes it", File: path})
		default:
			v.report.note(Finding{What: "the file does not belong to the broker", File: path})
		}
	}
	return nil
}

// reportDamage reports a finding about a segment file, unless the same location was already reported.
func (v *verifier) reportDamage(f Finding) {
	key := Finding{File: f.File, Offset: f.Offset}
	if _, twice := v.seen[key]; !twice {
		v.seen[key] = struct{}{}
		v.report.find(f)
	}
}

// readSnapshots reads all snapshots. If a running broker removes one in the meantime, a newer one has replaced it, so
// the directory is listed again.
func (v *verifier) readSnapshots() error {
	store := snapshot.NewStore(v.disk, v.snapshotDir())
	done := map[uint64]bool{}
	for again := true; again; {
		again = false
		list, err := listSnapshots(store)
		if err != nil {
			return err
		}
		for _, position := range list {
			if done[position] {
				continue
			}
			if err := v.ctx.Err(); err != nil {
				return err
			}
			done[position] = true
			gone, err := v.checkSnapshot(store, position)
			if err != nil {
				return err
			}
			again = again || gone
		}
	}
	byPosition := func(a, b snapshotState) int { return cmp.Compare(a.position, b.position) }
	slices.SortFunc(v.good, byPosition)
	slices.SortFunc(v.report.Snapshots, func(a, b SnapshotInfo) int { return cmp.Compare(b.Position, a.Position) })
	if first := v.r.First(); first > firstPosition && len(v.good) == 0 && len(v.unmatched) == 0 {
		v.report.find(Finding{What: fmt.Sprintf("the log begins at position %d, and no usable snapshot covers the "+
			"deleted part: the state cannot be recovered", first),
			File: v.snapshotDir()})
	}
	return v.otherFiles(v.snapshotDir(), func(name string) bool {
		digits, ok := strings.CutSuffix(name, ".snap")
		return ok && len(digits) == 20
	}, func(name string) bool { return strings.Contains(name, ".snap"+asideMark) })
}

// checkSnapshot reads one snapshot and adds it to the report. gone is true if the file has been removed.
func (v *verifier) checkSnapshot(store *snapshot.Store, position uint64) (gone bool, err error) {
	s, err := readSnapshot(store, position, uint64(v.r.SegmentBytes()), nil)
	if isGone(err) {
		return true, nil
	}
	info := SnapshotInfo{Position: position, Path: s.path, Rows: s.rows}
	switch anchor := checkAnchor(v.r, &s.head); {
	case err != nil:
		f := Finding{What: err.Error(), File: s.path, Position: position}
		if d, ok := errors.AsType[*snapshot.DamagedError](err); ok {
			f.What, f.Offset = "the snapshot is damaged: "+d.What, d.Offset
		} else if d, ok := errors.AsType[*snapshot.RowError](err); ok {
			f.What, f.Offset = "the snapshot has a row that contradicts others or cannot be decoded: "+d.Err.Error(), d.Offset
		}
		v.report.find(f)
	case anchor == nil:
		info.Good = true
		v.good = append(v.good, s)
	case position < v.r.First():
		v.report.note(Finding{What: "the snapshot cannot be used: " + anchor.Error(), File: s.path, Position: position})
	default:
		v.unmatched = append(v.unmatched, s)
	}
	v.report.Snapshots = append(v.report.Snapshots, info)
	return false, nil
}

// recheckSnapshots opens the log again and rechecks the snapshots that did not match it, because a running broker may
// have extended the log since.
func (v *verifier) recheckSnapshots() error {
	if len(v.unmatched) == 0 {
		return nil
	}
	now, err := mmaplog.OpenReader(v.disk, v.dir)
	if err != nil {
		return err
	}
	defer now.Close()
	for i := range v.unmatched {
		s := &v.unmatched[i]
		if err := checkAnchor(now, &s.head); err != nil && s.position >= now.First() {
			v.report.find(Finding{What: "the snapshot does not fit the log: " + err.Error(), File: s.path, Position: s.position})
			continue
		}
		v.report.note(Finding{What: "the snapshot is newer than the start of this run: it was not compared with the log", File: s.path, Position: s.position})
	}
	return nil
}

// scanLog reads and checks the log sequentially. After damage it continues at the next valid snapshot, as recovery
// would.
func (v *verifier) scanLog() error {
	v.tally = newTally(v.report, v.r.First(), uint64(v.r.SegmentBytes()))
	v.tally.read = (&messageReader{log: v.r}).read
	v.tally.placeOf = v.placeOf
	if n := len(v.good); n > 0 {
		v.tally.stored = v.good[n-1].position
	}
	pending := v.good
	for from := uint64(0); ; {
		tail, err := v.r.Scan(from, func(r mmaplog.Record) error {
			for len(pending) > 0 && pending[0].position <= r.Header.Position {
				v.tally.compare(&pending[0])
				pending = pending[1:]
			}
			v.tally.record(&r)
			return v.ctx.Err()
		})
		if err != nil {
			return err
		}
		tail.Records, tail.Bytes = tail.Records+v.tail.Records, tail.Bytes+v.tail.Bytes
		v.tail = tail
		for len(pending) > 0 && pending[0].position <= tail.End {
			v.tally.compare(&pending[0])
			pending = pending[1:]
		}
		if tail.Damage == nil {
			if len(v.seen) == 0 {
				v.tally.finish()
			}
			return nil
		}
		v.reportDamage(damageFinding(tail.Damage, &tail))
		if err := v.noteDamage(tail.Damage.Position); err != nil {
			return err
		}
		if len(pending) == 0 {
			return nil
		}
		v.report.note(Finding{What: "the log between the damage and this snapshot was not checked; recovery starts at a snapshot and does not read it either",
			File: pending[0].path, Position: pending[0].position})
		v.tally.adopt(&pending[0])
		from = pending[0].position
		pending = pending[1:]
		if _, err := v.r.ReadRecord(from); err != nil {
			return nil // no record follows the snapshot
		}
	}
}

// placeOf returns the segment file that contains a log position, and the byte offset in that file.
func (v *verifier) placeOf(position uint64) (file string, offset int64) {
	size := uint64(v.r.SegmentBytes())
	return filepath.Join(v.dir, logDirName, fmt.Sprintf("%020d.log", position-position%size)), int64(position % size)
}

// checkReceiptKey checks the file with the key that signs receipts.
func (v *verifier) checkReceiptKey() error {
	path := filepath.Join(v.dir, keyFileName)
	b, err := os.ReadFile(path)
	switch {
	case errors.Is(err, fs.ErrNotExist) && v.tail.Records == 0:
		return nil // the first start creates the key
	case errors.Is(err, fs.ErrNotExist):
		v.report.find(Finding{What: "the receipt key is missing: every receipt that consumers hold is void, and the broker does not start; restore it from a backup", File: path})
	case err != nil:
		return err
	case len(b) != lease.KeyBytes+4:
		v.report.find(Finding{What: fmt.Sprintf("the receipt key is damaged: %d bytes, not %d; restore it from a backup", len(b), lease.KeyBytes+4), File: path})
	case codec.Checksum(0, b[:lease.KeyBytes]) != binary.LittleEndian.Uint32(b[lease.KeyBytes:]):
		v.report.find(Finding{What: "the receipt key is damaged: its checksum is wrong; restore it from a backup", File: path, Offset: lease.KeyBytes})
	}
	return nil
}

// finish fills in the summary of the report.
func (v *verifier) finish() error {
	r, t := v.report, &v.tail
	r.End, r.Records, r.Bytes = t.End, t.Records, t.Bytes
	for _, x := range v.tally.topics {
		r.Topics++
		r.Queues += len(x.queues)
		for _, q := range x.queues {
			r.Messages += q.next - min(q.begin, q.next)
		}
	}
	file, offset := v.placeOf(t.End)
	lastIsDamaged := false
	if t.Torn {
		var err error
		if lastIsDamaged, err = v.r.IsDamagedRecord(t.End); err != nil {
			return err
		}
	}
	switch {
	case t.Damage != nil:
		r.HowItEnds = "damaged"
	case lastIsDamaged:
		r.HowItEnds = "damaged"
		what := "the log is damaged in one of its last records, which no interrupted write explains: " + t.CutWhy +
			". The next start cuts the log there without a repair"
		if t.BehindRecords > 0 {
			what += fmt.Sprintf(", and copies aside the %d good records of %d bytes that follow", t.BehindRecords, t.BehindBytes)
		}
		r.find(Finding{What: what, File: file, Offset: offset, Position: t.End})
	case t.Torn:
		r.HowItEnds = "torn: the next start cuts what lies behind the end, which nothing promised"
		what := "the log has a torn tail, which the next start cuts: " + t.CutWhy
		if t.BehindRecords > 0 {
			what += fmt.Sprintf("; it copies aside the %d good records of %d bytes in it, which were not known to be durable", t.BehindRecords, t.BehindBytes)
		}
		r.note(Finding{What: what, File: file, Offset: offset, Position: t.End})
	case t.Clean:
		r.HowItEnds = "cleanly stopped"
	case v.belongsToCluster():
		r.HowItEnds = "open: a node of a cluster does not mark a graceful shutdown"
	default:
		r.HowItEnds = "not stopped: the broker was killed, or is running"
	}
	r.Good = len(r.Findings) == 0
	return nil
}
