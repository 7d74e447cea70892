package inspect

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/internal/storage/indexsum"
	"github.com/leasemq/leasemq/mmaplog"
)

// indexFile is a queue index file that existed when Verify started.
type indexFile struct {
	topic uint32
	queue uint16
	first uint64 // offset of its first entry
	path  string
	size  int64
}

// listIndex lists the index files, and adds a note for every other file in their directories.
func (v *verifier) listIndex() error {
	root := filepath.Join(v.dir, queuesDirName)
	foreign := func(path string) {
		v.report.note(Finding{What: "the file does not belong to the broker, which ignores it", File: path})
	}
	topics, err := os.ReadDir(root)
	if v.noIndex = errors.Is(err, fs.ErrNotExist); v.noIndex {
		return nil
	}
	if err != nil {
		return err
	}
	for _, t := range topics {
		topic, ok := parseNumber(t.Name(), 32)
		if !ok || !t.IsDir() {
			foreign(filepath.Join(root, t.Name()))
			continue
		}
		queues, err := readDir(filepath.Join(root, t.Name()))
		if err != nil {
			return err
		}
		for _, q := range queues {
			dir := filepath.Join(root, t.Name(), q.Name())
			queue, ok := parseNumber(q.Name(), 16)
			if !ok || !q.IsDir() {
				foreign(dir)
				continue
			}
			files, err := readDir(dir)
			if err != nil {
				return err
			}
			for _, f := range files {
				path := filepath.Join(dir, f.Name())
				first, ok := parseIndexFile(f.Name())
				info, err := f.Info()
				if errors.Is(err, fs.ErrNotExist) {
					continue
				}
				if err != nil {
					return err
				}
				if !ok || !info.Mode().IsRegular() {
					foreign(path)
					continue
				}
				v.files = append(v.files, indexFile{uint32(topic), uint16(queue), first, path, info.Size()})
			}
		}
	}
	return nil
}

// readDir is like os.ReadDir, but treats a missing directory as empty.
func readDir(dir string) ([]fs.DirEntry, error) {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return entries, err
}

func parseNumber(name string, bits int) (n uint64, ok bool) {
	n, err := strconv.ParseUint(name, 10, bits)
	return n, err == nil && strconv.FormatUint(n, 10) == name
}

func parseIndexFile(name string) (first uint64, ok bool) {
	digits, ok := strings.CutSuffix(name, ".cq")
	if !ok || len(digits) != 20 {
		return 0, false
	}
	first, err := strconv.ParseUint(digits, 10, 64)
	return first, err == nil && first%consumequeue.FileEntries == 0
}

// checkIndex compares the index files with the records of the log.
func (v *verifier) checkIndex() error {
	if v.noIndex {
		v.report.note(Finding{
			What: "there is no queue index, as after a restore; the next start builds it",
			File: filepath.Join(v.dir, queuesDirName),
		})
		return nil
	}
	x := &indexCheck{verifier: v, filesOf: map[queueID]map[uint64]indexFile{}}
	for _, f := range v.files {
		id := queueID{f.topic, f.queue}
		if x.filesOf[id] == nil {
			x.filesOf[id] = map[uint64]indexFile{}
		}
		x.filesOf[id][f.first] = f
	}
	if err := x.run(); err != nil {
		return err
	}
	return x.reportFindings()
}

type queueID struct {
	topic uint32
	queue uint16
}

// indexCheck compares the index with the log, queue by queue.
type indexCheck struct {
	*verifier
	filesOf map[queueID]map[uint64]indexFile // files of each queue, by first offset

	found   []indexFinding
	omitted int // findings beyond maxFindings

	unstored uint64 // missing entries that are newer than the newest snapshot, which is allowed
	gone     int    // files that were removed during the check

	buffer [checkBuffer]byte
	sums   [checkBuffer / consumequeue.EntryBytes * indexsum.Bytes]byte
}

// indexFinding is a finding that is held back until it is certain that a running broker has not removed its messages in
// the meantime.
type indexFinding struct {
	Finding
	id     queueID
	offset uint64 // the last offset that the finding concerns
}

// run compares every queue.
func (x *indexCheck) run() error {
	ids := slices.Sorted(maps.Keys(x.tally.topics))
	for _, id := range ids {
		for i, q := range x.tally.topics[id].queues {
			if err := x.ctx.Err(); err != nil {
				return err
			}
			if err := x.checkQueue(queueID{id, uint16(i)}, q); err != nil {
				return err
			}
		}
	}
	for _, f := range x.files {
		if t := x.tally.topics[f.topic]; t == nil || int(f.queue) >= len(t.queues) {
			x.report.note(Finding{What: "the index file belongs to a queue that does not exist; the next start removes it", File: f.path})
		}
	}
	if x.unstored > 0 {
		x.report.note(Finding{What: fmt.Sprintf("%d index entries newer than the newest snapshot are not stored yet; a start stores them", x.unstored),
			File: filepath.Join(x.dir, queuesDirName)})
	}
	if x.gone > 0 {
		x.report.note(Finding{What: fmt.Sprintf("%d index files were removed during the run: a broker is running", x.gone), File: filepath.Join(x.dir, queuesDirName)})
	}
	return nil
}

// checkQueue compares one queue, file by file. A missing file counts as a file without entries.
func (x *indexCheck) checkQueue(id queueID, q *queueTally) error {
	files := x.filesOf[id]
	for _, p := range q.places.pieces { // a piece never spans two files
		from, to := max(p.first, q.begin), min(p.end(), q.next)
		if from >= to {
			continue
		}
		first := from - from%consumequeue.FileEntries
		f, listed := files[first]
		if !listed {
			dir := filepath.Join(x.dir, queuesDirName, fmt.Sprint(id.topic), fmt.Sprint(id.queue))
			f = indexFile{id.topic, id.queue, first, filepath.Join(dir, fmt.Sprintf("%020d.cq", first)), 0}
		}
		if err := x.checkFile(id, q, f, listed, from, to); err != nil {
			return err
		}
	}
	for _, first := range slices.Sorted(maps.Keys(files)) {
		f := files[first]
		switch {
		case first+consumequeue.FileEntries <= q.begin:
			x.report.note(Finding{What: "the index file is below the beginning of its queue; the next start removes it", File: f.path})
		case f.size > indexsum.FileBytes:
			x.find(id, first+consumequeue.FileEntries-1, Finding{What: fmt.Sprintf("the index file has %d bytes instead of %d", f.size, indexsum.FileBytes),
				File: f.path, Offset: indexsum.FileBytes})
		case f.size < indexsum.FileBytes && f.size != consumequeue.FileBytes: // release 0.4 stores no checksums
			x.report.note(Finding{What: fmt.Sprintf("the index file has %d bytes instead of %d; the next start repairs it", f.size, indexsum.FileBytes), File: f.path, Offset: f.size})
		}
		if q.nextKnown && first+consumequeue.FileEntries > q.next {
			if err := x.checkPastEnd(id, q, f); err != nil {
				return err
			}
		}
	}
	return nil
}

const checkBuffer = 64 << 10 // bytes of entries per read

// checkFile compares the entries for the offsets in [from, to), which are all in file f. listed is false if the file
// does not exist.
func (x *indexCheck) checkFile(id queueID, q *queueTally, f indexFile, listed bool, from, to uint64) error {
	var file *os.File
	if listed {
		var err error
		file, err = os.Open(f.path)
		if errors.Is(err, fs.ErrNotExist) {
			x.gone++
			return nil
		}
		if err != nil {
			return err
		}
		defer file.Close()
	}
	buf := x.buffer[:]
	c := fileCheck{x: x, id: id, q: q, f: f, file: file, sums: indexsum.For(id.topic, id.queue)}
	for at := from; at < to; {
		n := min(to-at, checkBuffer/consumequeue.EntryBytes)
		b, sums := buf[:n*consumequeue.EntryBytes], x.sums[:n*indexsum.Bytes]
		if err := c.read(b, sums, at); err != nil {
			x.find(id, to-1, Finding{What: fmt.Sprintf("the index file cannot be read: %v", err), File: f.path, Offset: c.byteOffset(at)})
			return nil
		}
		for i := range n {
			c.checkEntry(b[i*consumequeue.EntryBytes:][:consumequeue.EntryBytes], sums[i*indexsum.Bytes:], at+i)
		}
		at += n
	}
	c.endHole(to)
	return nil
}

// fileCheck holds the state of the comparison of one index file.
type fileCheck struct {
	x    *indexCheck
	id   queueID
	q    *queueTally
	f    indexFile
	file *os.File // nil if the file is missing
	sums indexsum.Queue

	hole   uint64 // if inHole, the first offset of the current run of missing entries
	inHole bool
}

// byteOffset returns the position in the file of the entry for a queue offset.
func (c *fileCheck) byteOffset(offset uint64) int64 {
	return int64(offset-c.f.first) * consumequeue.EntryBytes
}

// read fills b and sums with the entries from offset on and their checksums. What the file lacks reads as zero.
func (c *fileCheck) read(b, sums []byte, offset uint64) error {
	if err := c.readAt(b, c.byteOffset(offset)); err != nil {
		return err
	}
	return c.readAt(sums, indexsum.At(offset))
}

func (c *fileCheck) readAt(b []byte, at int64) error {
	if c.file == nil {
		clear(b)
		return nil
	}
	n, err := c.file.ReadAt(b, at)
	clear(b[n:])
	if err == io.EOF {
		return nil
	}
	return err
}

// matchesSum reports whether b, the entry for an offset, has no checksum or matches the one that begins stored.
func (c *fileCheck) matchesSum(b, stored []byte, offset uint64) bool {
	sum := binary.LittleEndian.Uint32(stored)
	return sum == indexsum.None || sum == c.sums.Sum(offset, b)
}

// checkEntry compares b, the entry for an offset, with the record in the log and with the checksum that begins stored.
func (c *fileCheck) checkEntry(b, stored []byte, offset uint64) {
	position, sum, known := c.q.places.at(offset)
	if !known {
		c.endHole(offset)
		return // the record is missing, which has already been reported
	}
	c.x.report.IndexEntries++
	if binary.LittleEndian.Uint64(b) == position && entrySum(b) == sum && c.matchesSum(b, stored, offset) {
		c.endHole(offset)
		return
	}
	// Read the entry again, because a running broker may have been in the middle of writing it.
	var again [consumequeue.EntryBytes]byte
	var storedAgain [indexsum.Bytes]byte
	if err := c.read(again[:], storedAgain[:], offset); err == nil {
		b, stored = again[:], storedAgain[:]
	}
	got := binary.LittleEndian.Uint64(b)
	switch {
	case got == position && entrySum(b) == sum:
		c.endHole(offset)
		if !c.matchesSum(b, stored, offset) {
			what := fmt.Sprintf("the checksum of the index entry of %s offset %d is wrong", c.x.tally.nameOf(c.id.topic, c.id.queue), offset)
			c.x.find(c.id, offset, Finding{What: what, File: c.f.path, Offset: indexsum.At(offset), Position: position})
		}
	case got == 0 && binary.LittleEndian.Uint32(b[8:]) == 0:
		// The entry of a delayed message points to its DELAYED record, but is only as old as its FIRE record.
		if position >= c.x.tally.stored || c.q.firedFrom <= offset && offset < c.q.firedTo {
			c.endHole(offset)
			c.x.unstored++
			return
		}
		if !c.inHole {
			c.inHole, c.hole = true, offset
		}
	default:
		c.endHole(offset)
		c.reportMismatch(b, offset, position, got)
	}
}

// endHole reports the current run of missing entries, if there is one. The run ends just before offset.
func (c *fileCheck) endHole(offset uint64) {
	if !c.inHole {
		return
	}
	c.inHole = false
	position, _, _ := c.q.places.at(c.hole)
	what := fmt.Sprintf("the index of %s has no entries for offsets %d to %d, which are older than the newest snapshot", c.x.tally.nameOf(c.id.topic, c.id.queue), c.hole, offset-1)
	if c.file == nil {
		what = fmt.Sprintf("the index file is missing: %s has no entries for offsets %d to %d; the next start rebuilds the index", c.x.tally.nameOf(c.id.topic, c.id.queue), c.hole, offset-1)
	}
	c.x.find(c.id, offset-1, Finding{What: what, File: c.f.path, Offset: c.byteOffset(c.hole), Position: position})
}

// reportMismatch reports an entry that differs from the log. position is where the message is, and got is the position
// in the entry.
func (c *fileCheck) reportMismatch(b []byte, offset, position, got uint64) {
	x := c.x
	if len(x.found) >= maxFindings {
		x.omitted++
		return
	}
	name := x.tally.nameOf(c.id.topic, c.id.queue)
	f := Finding{File: c.f.path, Offset: c.byteOffset(offset), Position: got}
	switch {
	case got == position:
		f.What = fmt.Sprintf("the index entry of %s offset %d has size %d, tag hash %016x and order hash %016x, which do not match its record",
			name, offset, binary.LittleEndian.Uint32(b[8:]), binary.LittleEndian.Uint64(b[16:]), binary.LittleEndian.Uint64(b[24:]))
	default:
		f.What = fmt.Sprintf("the index entry of %s offset %d %s; its message is at position %d", name, offset, x.pointsTo(got), position)
	}
	x.find(c.id, offset, f)
}

// pointsTo describes what is at the log position that a wrong index entry names.
func (x *indexCheck) pointsTo(position uint64) string {
	r, err := x.tally.read(position)
	if err != nil {
		if bad, ok := errors.AsType[*mmaplog.RecordError](err); ok {
			return fmt.Sprintf("points nowhere: there is no record at position %d (%s)", position, bad.What)
		}
		return fmt.Sprintf("points nowhere: %v", err)
	}
	if r.Header.Type == codec.TypeDelayed {
		p := codec.ParseDelayedPlace(r.Assigned)
		return fmt.Sprintf("points to position %d, which holds a delayed message of %s", position, x.tally.nameOf(p.Topic, p.Queue))
	}
	if r.Header.Type != codec.TypeMessage {
		return fmt.Sprintf("points to no message: there is a %s record at position %d", TypeName(r.Header.Type), position)
	}
	p := codec.ParseMessagePlace(r.Assigned)
	return fmt.Sprintf("points to position %d, which holds the message of %s offset %d: two index entries for one message", position, x.tally.nameOf(p.Topic, p.Queue), p.Offset)
}

// checkPastEnd looks for entries past the end of a queue. Entries are written before the log is durable, so a crash, a
// cut or a running broker can leave entries that point past the end of the log. Those get a note. An entry that points
// into the log is a finding.
func (x *indexCheck) checkPastEnd(id queueID, q *queueTally, f indexFile) error {
	file, err := os.Open(f.path)
	if errors.Is(err, fs.ErrNotExist) {
		x.gone++
		return nil
	}
	if err != nil {
		return err
	}
	defer file.Close()
	from := max(f.first, q.next)
	at, err := firstUsed(file, int64(from-f.first)*consumequeue.EntryBytes, x.buffer[:])
	if err != nil || at < 0 {
		return err
	}
	at -= at % consumequeue.EntryBytes
	offset := f.first + uint64(at/consumequeue.EntryBytes)
	var b [consumequeue.EntryBytes]byte
	if _, err := file.ReadAt(b[:], at); err != nil && err != io.EOF {
		return err
	}
	position := binary.LittleEndian.Uint64(b[:])
	what := fmt.Sprintf("the index of %s has an entry for offset %d, but the queue ends at %d", x.tally.nameOf(id.topic, id.queue), offset, q.next)
	// The entry of a delayed message points to its DELAYED record, which may have survived although its FIRE was lost.
	delayed := binary.LittleEndian.Uint32(b[12:])&delay.QueueEntryFlag != 0
	if position < x.tail.End && x.tail.Damage == nil && !delayed {
		x.find(id, offset, Finding{What: what + ": it " + x.pointsTo(position), File: f.path, Offset: at, Position: position})
		return nil
	}
	x.report.note(Finding{What: what + "; the next start clears it", File: f.path, Offset: at, Position: position})
	return nil
}

// firstUsed returns the offset of the first nonzero byte at or after off in an index file, or -1 if there is none.
func firstUsed(file *os.File, off int64, buf []byte) (int64, error) {
	for off < consumequeue.FileBytes {
		// Most of the file is a hole. If the file system cannot skip holes, the whole file is read.
		at, err := unix.Seek(int(file.Fd()), off, unix.SEEK_DATA)
		if errors.Is(err, unix.ENXIO) {
			return -1, nil
		}
		if err == nil {
			off = at
		}
		n, err := file.ReadAt(buf, off)
		for i, c := range buf[:n] {
			if c != 0 && off+int64(i) < consumequeue.FileBytes {
				return off + int64(i), nil
			}
		}
		if err == io.EOF {
			return -1, nil
		}
		if err != nil {
			return -1, err
		}
		off += int64(n)
	}
	return -1, nil
}

func (x *indexCheck) find(id queueID, offset uint64, f Finding) {
	if len(x.found) >= maxFindings {
		x.omitted++
		return
	}
	x.found = append(x.found, indexFinding{f, id, offset})
}

// reportFindings reports the findings that were held back. It first reads the records that a running broker has
// appended in the meantime, and drops the findings about messages that those records removed.
func (x *indexCheck) reportFindings() error {
	if len(x.found) == 0 {
		return nil
	}
	now, err := mmaplog.OpenReader(nil, x.dir)
	if err != nil {
		return err
	}
	defer now.Close()
	later := newTally(newReport(x.dir), x.tail.End, x.tally.segmentBytes) // its own findings are ignored
	later.complete = false
	later.read, later.placeOf = now.ReadRecord, x.placeOf
	purged := map[uint32]bool{}
	var topic codec.Topic
	if _, err := now.ReadRecord(x.tail.End); err == nil && x.tail.Damage == nil {
		_, err := now.Scan(x.tail.End, func(r mmaplog.Record) error {
			if r.Header.Type == codec.TypeTopic && topic.Decode(r.Payload) == nil && topic.Op == codec.OpPurge {
				purged[topic.ID] = true
			}
			if r.Header.Type == codec.TypeTopic || r.Header.Type == codec.TypeTopicRules || r.Header.Type == codec.TypeRetain {
				later.record(&r)
			}
			return x.ctx.Err()
		})
		if err != nil {
			return err
		}
	}
	for _, f := range x.found {
		_, deleted := later.deleted[f.id.topic]
		begin := uint64(0)
		if t := later.topics[f.id.topic]; t != nil && int(f.id.queue) < len(t.queues) {
			begin = t.queues[f.id.queue].begin
		}
		if deleted || purged[f.id.topic] || f.offset < begin {
			continue
		}
		x.report.find(f.Finding)
	}
	x.report.FindingsLeftOff += x.omitted
	return nil
}
