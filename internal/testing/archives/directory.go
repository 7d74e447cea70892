package archives

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"maps"
	"math/rand/v2"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/testing/crashfs"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/mmaplog"
)

// Disk is a disk that can fill up and lose power.
type Disk = crashfs.FS[mmaplog.File, mmaplog.Mapping]

// NewDisk returns an empty disk.
func NewDisk() *Disk { return crashfs.New[mmaplog.File, mmaplog.Mapping]() }

// Directory has the files of a data directory, by their relative paths with slashes.
type Directory map[string]file

// file omits the zeros at its end, of which an archive's queue indexes have up to 40 MiB.
type file struct {
	data []byte
	size int64
}

var zeros [4096]byte

func newFile(b []byte) file {
	data := b
	for bytes.HasSuffix(data, zeros[:]) {
		data = data[:len(data)-len(zeros)]
	}
	return file{bytes.Clone(data), int64(len(b))}
}

func (f file) bytes() []byte {
	b := make([]byte, f.size)
	copy(b, f.data)
	return b
}

func (d Directory) add(t *testing.T, name string, r io.Reader, size int64) {
	b := make([]byte, size)
	_, err := io.ReadFull(r, b)
	must(t, err)
	d[path.Clean(name)] = newFile(b)
}

// usesFS reports whether a broker reaches a file through enginehook.Options.FS.
func usesFS(name string) bool {
	first, _, _ := strings.Cut(name, "/")
	return slices.Contains([]string{"log", "snapshots", "delay", "raft", "reserve", "io"}, first)
}

// Write creates the files in dir. It adds a receipt key if there is none: the archives of simulated clusters omit that
// file, which a node writes from its Raft state.
func (d Directory) Write(t *testing.T, dir string) {
	key := make([]byte, lease.KeyBytes)
	complete := Directory{"receipt.key": newFile(binary.LittleEndian.AppendUint32(key, codec.Checksum(0, key)))}
	maps.Copy(complete, d)
	complete.Put(t, nil, dir)
}

// LogContains reports whether a segment contains text.
func (d Directory) LogContains(text string) bool {
	for name, f := range d {
		if strings.HasPrefix(name, "log/") && bytes.Contains(f.data, []byte(text)) {
			return true
		}
	}
	return false
}

// Put creates the files for a broker that has disk as its file system. Such a broker still keeps some files in the real dir.
func (d Directory) Put(t *testing.T, disk *Disk, dir string) {
	for name, f := range d {
		path := filepath.Join(dir, name)
		if disk != nil && usesFS(name) {
			disk.Put(path, f.bytes())
			continue
		}
		must(t, errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, f.data, 0o600), os.Truncate(path, f.size)))
	}
}

// AfterPowerLoss returns what a power loss at this moment could leave of a directory that was put on disk. The files in
// the real dir lose all their changes.
func (d Directory) AfterPowerLoss(disk *Disk, dir string, rng *rand.Rand) Directory {
	left := maps.Clone(d)
	maps.DeleteFunc(left, func(name string, _ file) bool { return usesFS(name) })
	for path, b := range disk.Crash(rng).Files() {
		left[filepath.ToSlash(strings.TrimPrefix(path, dir+string(filepath.Separator)))] = newFile(b)
	}
	return left
}

// Format returns the format of the log: the newest that a FORMAT record or the header of a segment with records has.
func (d Directory) Format(t *testing.T) (format uint32) {
	const dir, versionOffset = "data", 8
	disk := NewDisk()
	for name, f := range d {
		if strings.HasPrefix(name, "log/") {
			disk.Put(filepath.Join(dir, name), f.bytes())
		}
	}
	files := disk.Files()
	log, err := mmaplog.OpenReader(disk, dir)
	must(t, err)
	defer log.Close()
	var nextSegment uint64
	_, err = log.Scan(0, func(r mmaplog.Record) (err error) {
		if position, segmentBytes := r.Header.Position, uint64(log.SegmentBytes()); position >= nextSegment {
			format = max(format, binary.LittleEndian.Uint32(files[log.SegmentPath(position)][versionOffset:]))
			nextSegment = position - position%segmentBytes + segmentBytes
		}
		var record codec.Format
		if r.Header.Type == codec.TypeFormat {
			err = record.Decode(r.Payload)
		}
		format = max(format, record.Version)
		return err
	})
	must(t, err)
	return format
}

// Fill lets another program take so much of a disk that no further segment fits, until release is called.
func Fill(disk *Disk) (release func()) {
	const left = 48 << 10
	free, total, _ := disk.Space("")
	disk.SetSpace(total - free + left)
	return func() { disk.SetSpace(total) }
}
