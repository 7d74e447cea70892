package consumequeue

import (
	"fmt"
	"path/filepath"
	"strconv"
	"strings"
)

// suffix ends the name of an index file. The paths are part of the file format:
//
//	<dir>/<topic id>/<queue>/<first offset, 20 digits>.cq

const suffix = ".cq"

// fileKey identifies an index file.
type fileKey struct {
	topic  uint32
	queue  uint16
	number uint64 // first offset / FileEntries
}

func keyOf(q *Queue, offset uint64) fileKey {
	return fileKey{topic: q.topic, queue: q.queue, number: offset / FileEntries}
}

func topicDir(dir string, topic uint32) string {
	return filepath.Join(dir, strconv.FormatUint(uint64(topic), 10))
}

func queueDir(dir string, topic uint32, queue uint16) string {
	return filepath.Join(topicDir(dir, topic), strconv.FormatUint(uint64(queue), 10))
}

func (k fileKey) path(dir string) string {
	return filepath.Join(queueDir(dir, k.topic, k.queue), fmt.Sprintf("%020d%s", k.number*FileEntries, suffix))
}

// parseNumber parses the name of a topic or queue directory. It accepts only the canonical decimal form.
func parseNumber(name string, bits int) (n uint64, ok bool) {
	n, err := strconv.ParseUint(name, 10, bits)
	return n, err == nil && strconv.FormatUint(n, 10) == name
}

// parseFile returns the first offset of the index file with the given name. ok is false for any other kind of name.
func parseFile(name string) (first uint64, ok bool) {
	digits, found := strings.CutSuffix(name, suffix)
	if !found || len(digits) != 20 {
		return 0, false
	}
	first, err := strconv.ParseUint(digits, 10, 64)
	return first, err == nil && first%FileEntries == 0
}
