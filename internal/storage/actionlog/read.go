package actionlog

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"os"
	"slices"
	"time"
)

// Filter selects entries. A zero field matches every entry.
type Filter struct {
	Topic, Group string
	Since        time.Time
}

func (f *Filter) matches(x *Entry) bool {
	return (f.Topic == "" || f.Topic == x.Topic) && (f.Group == "" || f.Group == x.Group) && !x.Time.Before(f.Since)
}

// Page is a part of the log, newest entry first.
type Page struct {
	Entries []Entry
	Next    uint64 // the mark of the next page, or 0 if this is the last one
	Damaged int    // lines that could not be read
}

// readBytes limits how much of a file is read for one page.
const readBytes = 512 << 10

// Page returns up to most matching entries from the files, going backwards from the mark from. The first page, for
// which from is 0, also has all matching entries that are still in memory. An empty page need not be the last one.
func (l *Log) Page(f Filter, from uint64, most int) (Page, error) {
	var p Page
	end := positionOf(from)
	if from == 0 {
		p.Entries, end = l.unwritten(&f)
	}
	if err := p.read(l.o.Dir, &f, end, most); err != nil {
		return Page{}, err
	}
	// Merged entries stay open for longer, so the files are not sorted by time.
	slices.SortStableFunc(p.Entries, func(a, b Entry) int { return b.Time.Compare(a.Time) })
	return p, nil
}

// read adds up to most matching entries that end at or before end, and sets p.Next. It reads only one file.
func (p *Page) read(dir string, f *Filter, end position, most int) error {
	if end.file == 0 {
		return nil
	}
	begin, text, err := readBefore(dir, end)
	if err != nil {
		return err
	}
	for n := 0; len(text) > 0; {
		if n == most {
			p.Next = position{end.file, begin + int64(len(text))}.mark()
			return nil
		}
		line := text[bytes.LastIndexByte(text[:len(text)-1], '\n')+1:]
		text = text[:len(text)-len(line)]
		var x Entry
		if err := json.Unmarshal(line, &x); err != nil || x.Action == "" || x.Time.IsZero() {
			p.Damaged++
		} else if x.Time.Before(f.Since.Add(-maxOpenTime)) { // it and all earlier lines were written before Since
			return nil
		} else if x.truncate(); f.matches(&x) {
			p.Entries = append(p.Entries, x)
			n++
		}
	}
	if begin > 0 {
		p.Next = position{end.file, begin}.mark()
		return nil
	}
	for _, number := range slices.Backward(fileNumbers(dir)) {
		if number < end.file {
			p.Next = position{number, 1<<32 - 1}.mark()
			break
		}
	}
	return nil
}

// unwritten returns the matching entries that are only in memory, and the end of the files at that moment.
func (l *Log) unwritten(f *Filter) (list []Entry, end position) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i := range l.queued {
		if f.matches(&l.queued[i]) {
			list = append(list, l.queued[i])
		}
	}
	for _, h := range l.open {
		if f.matches(&h.Entry) {
			list = append(list, h.Entry)
		}
	}
	return list, l.end
}

// readBefore returns the whole lines in the last readBytes before end, and the offset of the first. A deleted file has
// no lines.
func readBefore(dir string, end position) (begin int64, text []byte, err error) {
	f, err := os.Open(fileName(dir, end.file))
	if errors.Is(err, fs.ErrNotExist) {
		return 0, nil, nil
	}
	if err != nil {
		return 0, nil, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return 0, nil, err
	}
	stop := min(end.offset, info.Size())
	begin = max(stop-readBytes, 0)
	text = make([]byte, stop-begin)
	if _, err = f.ReadAt(text, begin); err != nil && err != io.EOF {
		return 0, nil, err
	}
	if first := bytes.IndexByte(text, '\n') + 1; begin > 0 && first > 0 && first < len(text) {
		return begin + int64(first), text[first:], nil
	}
	return begin, text, nil
}
