package actionlog

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// Files are numbered from 1 and are only appended to. A position therefore stays valid while entries are added and old
// files are deleted.

// position is the end of an entry in a file.
type position struct {
	file   uint32 // 0 if there is no file yet
	offset int64
}

// mark encodes p as the number by which clients request a page.
func (p position) mark() uint64 { return uint64(p.file)<<32 | uint64(p.offset) }

func positionOf(mark uint64) position { return position{uint32(mark >> 32), int64(mark & (1<<32 - 1))} }

const suffix = ".jsonl"

func fileName(dir string, number uint32) string {
	return filepath.Join(dir, fmt.Sprintf("%08d%s", number, suffix))
}

// fileNumbers returns the numbers of the existing files in ascending order.
func fileNumbers(dir string) (numbers []uint32) {
	list, _ := os.ReadDir(dir) // without a directory there is no entry yet
	for _, f := range list {
		n, err := strconv.ParseUint(strings.TrimSuffix(f.Name(), suffix), 10, 32)
		if err == nil && n > 0 && filepath.Base(fileName(dir, uint32(n))) == f.Name() {
			numbers = append(numbers, uint32(n))
		}
	}
	slices.Sort(numbers)
	return numbers
}

// endOfNewestFile returns the end of the newest file. torn reports that the file ends in the middle of a line.
func endOfNewestFile(dir string) (p position, torn bool) {
	numbers := fileNumbers(dir)
	if len(numbers) == 0 {
		return position{}, false
	}
	p.file = numbers[len(numbers)-1]
	f, err := os.Open(fileName(dir, p.file))
	if err != nil {
		return position{p.file, 1 << 31}, false // a file of this size is full, so the next write starts a new one
	}
	defer f.Close()
	var last [1]byte
	info, err := f.Stat()
	if err != nil || info.Size() == 0 {
		return p, false
	}
	p.offset = min(info.Size(), 1<<31)
	_, err = f.ReadAt(last[:], p.offset-1)
	return p, err != nil || last[0] != '\n'
}

// writeBytes is the size at which one write takes no more entries.
const writeBytes = 64 << 10

var errNoRoom = errors.New("the disk is nearly full")

// write writes the queued entries. It returns false if a write has failed, which leaves the rest queued.
func (l *Log) write() bool {
	for len(l.queued) > 0 {
		var next position
		n, err := 0, errNoRoom
		if l.o.Room() {
			n, next, err = l.append(l.end)
		}
		if err != nil {
			if !l.failing {
				l.failing = true
				l.o.Logger.Warn("the log of actions cannot be written: new entries are kept in memory for now, and the oldest of many are lost",
					"dir", l.o.Dir, "error", err)
			}
			return false
		}
		l.mu.Lock()
		l.queued, l.end = l.queued[n:], next
		l.mu.Unlock()
		l.written.Add(uint64(n))
	}
	if l.failing {
		l.failing = false
		l.o.Logger.Info("the log of actions is written again", "lost", l.Lost())
	}
	return true
}

// append writes the first n queued entries at end, and returns the new end. If the file is full, it starts the next one
// and deletes the oldest.
func (l *Log) append(end position) (n int, next position, err error) {
	if end.file == 0 || end.offset >= l.o.FileBytes {
		if err := os.MkdirAll(l.o.Dir, 0o700); err != nil {
			return 0, end, err
		}
		end, l.torn = position{file: end.file + 1}, false
		for _, old := range fileNumbers(l.o.Dir) {
			if uint64(old)+uint64(l.o.Files) <= uint64(end.file) {
				_ = os.Remove(fileName(l.o.Dir, old)) // the next rotation tries again
			}
		}
	}
	var lines []byte
	if l.torn {
		lines = append(lines, '\n')
	}
	for n < len(l.queued) && len(lines) < writeBytes {
		line, err := json.Marshal(&l.queued[n])
		if err != nil {
			return 0, end, err
		}
		lines = append(append(lines, line...), '\n')
		n++
	}
	f, err := os.OpenFile(fileName(l.o.Dir, end.file), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return 0, end, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return 0, end, err
	}
	end.offset = min(end.offset, info.Size()) // the file may have been removed or truncated
	if _, err = f.WriteAt(lines, end.offset); err != nil {
		return 0, end, errors.Join(err, f.Truncate(end.offset))
	}
	l.torn = false
	return n, position{end.file, end.offset + int64(len(lines))}, nil
}
