package mmaplog

import (
	"errors"
	"fmt"
	"os"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/system/readfault"
)

// A disk replaces a sector that it has lost when the sector is written. To write a part of a page, however, the kernel
// must first read the page, which fails. An unreadable page is therefore written whole. The page of another node's file
// will not do, because the headers of its records differ, so the page is built from verified copies of all its records.

// maxPageFetches bounds the records that the repair of one page fetches. They include those between the last readable
// record and the page.
const maxPageFetches = 4096

// overwrite durably replaces a record or a segment header. It may wait for the network.
func (l *Log) overwrite(position uint64, raw []byte) error {
	end := position + uint64(len(raw))
	for _, edge := range []uint64{position, end} {
		page := edge - edge%uint64(pageBytes)
		if page == edge || !l.isLostPage(page) {
			continue
		}
		if err := l.rebuildPage(page); err != nil {
			return fmt.Errorf("rebuild the unreadable page at position %d: %w", page, err)
		}
	}
	err := l.writeInPlace(position, raw)
	if err == nil {
		err = l.readDisk(make([]byte, len(raw)), position)
	}
	if err == nil {
		l.copies.remove(position, end)
	}
	return err
}

func (l *Log) isLostPage(page uint64) bool {
	return readfault.IsDamage(l.readDisk(make([]byte, pageBytes), page))
}

// rebuildPage writes the page at a position from the other nodes' records. It fails for the page in which the log ends,
// because the writer owns that page.
func (l *Log) rebuildPage(page uint64) error {
	seg, err := l.segmentAt(page)
	if err != nil {
		return err
	}
	next, err := l.boundaryBefore(page)
	if err != nil {
		return err
	}
	// A header must come from one node as a whole, so the write includes the headers that cross the page's edges.
	const margin = codec.HeaderBytes
	end := page + uint64(pageBytes)
	buffer, from, to := make([]byte, margin+pageBytes+margin), page, end
	if l.geo.offset(page) == 0 {
		copy(buffer[margin:], l.headerOf(seg))
	}
	for fetches := 0; next < end; fetches++ {
		if next >= l.Written() || fetches == maxPageFetches {
			return errors.New("the log ends in that page, or too many records before it are damaged")
		}
		h, raw, err := l.fetch(next)
		if err != nil {
			return err
		}
		if next+margin > page {
			copy(buffer[next+margin-page:], raw)
			from, to = min(from, next), max(to, next+codec.HeaderBytes)
		} else if next+uint64(len(raw)) > page {
			copy(buffer[margin:], raw[page-next:])
		}
		if next += uint64(len(raw)); h.Type == codec.TypeSegmentEnd {
			break
		}
	}
	// A neighbor that is lost too gets its part of the header when it is rebuilt itself.
	if from < page && l.isLostPage(page-uint64(pageBytes)) {
		from = page
	}
	if to > end && l.isLostPage(end) {
		to = end
	}
	storeMax(&l.lastDamage, end-1)
	return l.writeInPlace(from, buffer[from+margin-page:to+margin-page])
}

// boundaryBefore returns the end of the last valid record that ends at or before a position in its segment, or else the
// first position of that segment.
func (l *Log) boundaryBefore(position uint64) (uint64, error) {
	seg, err := l.openAt(position)
	if err != nil {
		return 0, err
	}
	defer seg.release()
	s := l.scanOf(seg)
	s.size = l.geo.offset(position)
	for back := int64(64 << 10); ; back *= 4 {
		from := max(s.size-back, segmentHeaderBytes)
		found, err := s.search(from, ignoreRecord)
		if err != nil || found.records > 0 || from == segmentHeaderBytes {
			return s.base + uint64(max(found.end, segmentHeaderBytes)), err
		}
	}
}

func (l *Log) writeInPlace(position uint64, b []byte) error {
	l.removeMu.Lock() // keeps the directory locked and the segment from being deleted
	defer l.removeMu.Unlock()
	s, err := l.segmentAt(position)
	if err != nil {
		return err
	}
	f, err := l.o.FS.OpenFile(s.path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	if err = writePagesFirst(f, b, l.geo.offset(position)); err == nil {
		err = f.Sync()
	}
	return errors.Join(err, f.Close())
}

// writePagesFirst writes the whole pages of b with a call of their own. If a write begins or ends within a page, XFS
// first reads all pages of that write, including a lost one that the write would replace.
func writePagesFirst(f File, b []byte, offset int64) error {
	size := int64(pageBytes)
	head := min((size-offset%size)%size, int64(len(b)))
	tail := head + (int64(len(b))-head)/size*size
	for _, part := range [...][2]int64{{head, tail}, {0, head}, {tail, int64(len(b))}} {
		if part[0] == part[1] {
			continue
		}
		if _, err := f.WriteAt(b[part[0]:part[1]], offset+part[0]); err != nil {
			return err
		}
	}
	return nil
}

// headerOf returns the header that a segment's file should have.
func (l *Log) headerOf(seg *segment) []byte {
	head := make([]byte, segmentHeaderBytes)
	segmentHeader{seg.version, int64(l.geo.segmentBytes), l.geo.base(seg.index)}.put(head)
	return head
}
