package delay

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/mmaplog"
)

// Files of entries. Part of the on-disk format, although all of it can be had again from the log. All integers are little endian.
//
// A file is a head of 4,096 bytes:
//
//	 0  8 bytes  "LMQDELAY"
//	 8  u32      version: 2, or 1
//	12  u32      kind: 0 duration, 1 calendar
//	16  u64      id: of the file, never given again
//	24  u64      number of entries
//	32  i64      due of the first, ms
//	40  i64      due of the last
//	48  u64      the block at which the list of topics begins, counted as the blocks of entries
//	56  u64      number of its blocks
//	64  u32      CRC-32C of the 64 bytes before
//	68           zero
//
// In version 1 there is no list of topics: the head ends with the CRC-32C of its first 48 bytes, at 48.
//
// and blocks of 4,096 bytes, of which each has 72 entries, the last one fewer:
//
//	   0  entries of 56 bytes: i64 due, u64 number, u64 position, u64 tag hash, u64 order hash, u32 size, u32 topic, u32 mark, u16 queue, u16 zero
//	4032  zero
//	4088  u32      number of entries
//	4092  u32      CRC-32C of the 4,092 bytes before, continued over {u64 id, u64 number of the block}
//
// Entries are sorted by due, then by number.
//
// The list of topics says which blocks have entries of a topic. It has blocks of 4,096 bytes, too, and between the
// entries and it may be a gap that was never written. 128 blocks are a part, the last one may have fewer; within a
// part it is sorted by topic, then by block:
//
//	   0  510 times, in the last block of a part fewer: u32 topic, u32 block
//	4080  u32      the first block of entries that the part is of
//	4084  u32      the last one
//	4088  u32      how many there are in this block
//	4092  u32      CRC-32C, as of the blocks of entries
//
// The manifest says which files count, and for which place in the log that is right; all zero if something was missing then:
//
//	 0  8 bytes  "LMQDMANI"
//	 8  u32      version: 1
//	12  u32      number of files
//	16  u64      position in the log
//	24  u64      position of the last record below it
//	32  u32      checksum of that record
//	36  u32      zero
//	40  files of 32 bytes: u64 id, u32 kind, u32 zero, u64 number of entries, u64 how many of the first are over
//	    u32      CRC-32C of everything before
const (
	blockBytes   = 4096
	blockEntries = 72

	fileMagic       = "LMQDELAY"
	fileVersion     = 2
	manifestMagic   = "LMQDMANI"
	manifestVersion = 1

	manifestName = "manifest"
	tmpSuffix    = ".tmp"
)

const _ = uint(blockBytes - 8 - blockEntries*entryBytes)

func fileName(id uint64) string { return fmt.Sprintf("%016x.run", id) }

// head is the head of a file.
type head struct {
	kind        Kind
	id, entries uint64
	first, last int64

	topicsAt, topicBlocks uint64 // the list of topics; zeroes: there is none
}

func (h *head) put(b []byte) {
	clear(b[:blockBytes])
	copy(b, fileMagic)
	binary.LittleEndian.PutUint32(b[8:], fileVersion)
	binary.LittleEndian.PutUint32(b[12:], uint32(h.kind))
	binary.LittleEndian.PutUint64(b[16:], h.id)
	binary.LittleEndian.PutUint64(b[24:], h.entries)
	binary.LittleEndian.PutUint64(b[32:], uint64(h.first))
	binary.LittleEndian.PutUint64(b[40:], uint64(h.last))
	binary.LittleEndian.PutUint64(b[48:], h.topicsAt)
	binary.LittleEndian.PutUint64(b[56:], h.topicBlocks)
	binary.LittleEndian.PutUint32(b[64:], codec.Checksum(0, b[:64]))
}

func parseHead(b []byte) (h head, err error) {
	if len(b) < blockBytes || string(b[:8]) != fileMagic {
		return h, errors.New("the head is damaged")
	}
	v, fields := binary.LittleEndian.Uint32(b[8:]), 64
	if v == 1 {
		fields = 48
	}
	if binary.LittleEndian.Uint32(b[fields:]) != codec.Checksum(0, b[:fields]) {
		return h, errors.New("the head is damaged")
	}
	if v == 0 || v > fileVersion {
		return h, fmt.Errorf("the file has version %d, this program knows %d", v, fileVersion)
	}
	h = head{
		kind: Kind(binary.LittleEndian.Uint32(b[12:])), id: binary.LittleEndian.Uint64(b[16:]), entries: binary.LittleEndian.Uint64(b[24:]),
		first: int64(binary.LittleEndian.Uint64(b[32:])), last: int64(binary.LittleEndian.Uint64(b[40:])),
	}
	if v > 1 {
		h.topicsAt, h.topicBlocks = binary.LittleEndian.Uint64(b[48:]), binary.LittleEndian.Uint64(b[56:])
	}
	if h.kind >= Kinds || h.entries == 0 || h.entries > 1<<38 || h.topicsAt > 1<<40 || h.topicBlocks > 1<<40 ||
		h.topicBlocks > 0 && h.topicsAt < h.blocks() {
		return h, fmt.Errorf("the head says kind %d, %d entries, %d blocks of topics at %d", h.kind, h.entries, h.topicBlocks, h.topicsAt)
	}
	return h, nil
}

// blocks is how many there are of entries.
func (h *head) blocks() uint64 { return (h.entries + blockEntries - 1) / blockEntries }

// bytes is how long the file is.
func (h *head) bytes() int64 {
	return blockBytes * (1 + int64(max(h.blocks(), h.topicsAt+h.topicBlocks)))
}

func blockSum(b []byte, id, block uint64) uint32 {
	var place [16]byte
	binary.LittleEndian.PutUint64(place[0:], id)
	binary.LittleEndian.PutUint64(place[8:], block)
	return codec.Checksum(codec.Checksum(0, b[:blockBytes-4]), place[:])
}

func putBlock(b []byte, entries []Entry, id, block uint64) {
	clear(b[:blockBytes])
	for i := range entries {
		entries[i].put(b[i*entryBytes:])
	}
	binary.LittleEndian.PutUint32(b[blockBytes-8:], uint32(len(entries)))
	binary.LittleEndian.PutUint32(b[blockBytes-4:], blockSum(b, id, block))
}

// parseBlock adds the entries of a block to dst. want is how many it must have.
func parseBlock(dst []Entry, b []byte, id, block uint64, want int) ([]Entry, error) {
	if binary.LittleEndian.Uint32(b[blockBytes-4:]) != blockSum(b, id, block) {
		return dst, errors.New("the checksum is wrong")
	}
	if n := binary.LittleEndian.Uint32(b[blockBytes-8:]); int(n) != want {
		return dst, fmt.Errorf("there are %d entries, not %d", n, want)
	}
	for i := range want {
		dst = append(dst, parseEntry(b[i*entryBytes:]))
	}
	return dst, nil
}

// listed is a file as the manifest has it.
type listed struct {
	id, entries, over uint64
	kind              Kind
}

const (
	manifestBytes = 40 // before the files
	listedBytes   = 32
)

func appendManifest(dst []byte, a Anchor, files []listed) []byte {
	dst = append(dst, manifestMagic...)
	dst = binary.LittleEndian.AppendUint32(dst, manifestVersion)
	dst = binary.LittleEndian.AppendUint32(dst, uint32(len(files)))
	dst = binary.LittleEndian.AppendUint64(dst, a.Position)
	dst = binary.LittleEndian.AppendUint64(dst, a.Last)
	dst = binary.LittleEndian.AppendUint32(dst, a.CRC)
	dst = binary.LittleEndian.AppendUint32(dst, 0)
	for _, f := range files {
		dst = binary.LittleEndian.AppendUint64(dst, f.id)
		dst = binary.LittleEndian.AppendUint32(dst, uint32(f.kind))
		dst = binary.LittleEndian.AppendUint32(dst, 0)
		dst = binary.LittleEndian.AppendUint64(dst, f.entries)
		dst = binary.LittleEndian.AppendUint64(dst, f.over)
	}
	return binary.LittleEndian.AppendUint32(dst, codec.Checksum(0, dst))
}

func parseManifest(b []byte) (a Anchor, files []listed, err error) {
	if len(b) < manifestBytes+4 || string(b[:8]) != manifestMagic || binary.LittleEndian.Uint32(b[len(b)-4:]) != codec.Checksum(0, b[:len(b)-4]) {
		return a, nil, errors.New("the manifest is damaged")
	}
	if v := binary.LittleEndian.Uint32(b[8:]); v != manifestVersion {
		return a, nil, fmt.Errorf("the manifest has version %d, this program knows %d", v, manifestVersion)
	}
	n := int(binary.LittleEndian.Uint32(b[12:]))
	if len(b) != manifestBytes+n*listedBytes+4 {
		return a, nil, fmt.Errorf("the manifest has %d bytes for %d files", len(b), n)
	}
	a = Anchor{Position: binary.LittleEndian.Uint64(b[16:]), Last: binary.LittleEndian.Uint64(b[24:]), CRC: binary.LittleEndian.Uint32(b[32:])}
	files = make([]listed, n)
	for i := range files {
		x := b[manifestBytes+i*listedBytes:]
		files[i] = listed{
			id: binary.LittleEndian.Uint64(x), kind: Kind(binary.LittleEndian.Uint32(x[8:])),
			entries: binary.LittleEndian.Uint64(x[16:]), over: binary.LittleEndian.Uint64(x[24:]),
		}
		if files[i].kind >= Kinds || files[i].over > files[i].entries {
			return a, nil, fmt.Errorf("the manifest has a file of kind %d, %d of %d entries over", files[i].kind, files[i].over, files[i].entries)
		}
	}
	return a, files, nil
}

// store makes a file of what write writes, whole or not at all, durable.
func store(fs mmaplog.FS, dir, name string, write func(mmaplog.File) error) error {
	path := filepath.Join(dir, name)
	f, err := fs.OpenFile(path+tmpSuffix, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	err = write(f)
	if err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err == nil {
		err = fs.Rename(path+tmpSuffix, path)
	}
	if err == nil {
		err = fs.SyncDir(dir)
	}
	if err != nil {
		return fmt.Errorf("delay: %s: %w", path, errors.Join(err, ignoreGone(fs.Remove(path+tmpSuffix))))
	}
	return nil
}

func ignoreGone(err error) error {
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	return err
}

// writeAt writes all of b.
func writeAt(f mmaplog.File, b []byte, off int64) error {
	n, err := f.WriteAt(b, off)
	if err == nil && n < len(b) {
		err = io.ErrShortWrite
	}
	return err
}

// isOurs tells the files of this package from others.
func isOurs(name string) bool {
	return name == manifestName || strings.HasSuffix(name, ".run") || strings.HasSuffix(name, tmpSuffix)
}
