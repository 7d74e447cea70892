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

// The layouts below are part of the on-disk format, although the files can be rebuilt from the log. All integers are
// little-endian.
//
// A run file begins with a header of 4,096 bytes:
//
//	 0  8 bytes  "LMQDELAY"
//	 8  u32      version: 2, or 1
//	12  u32      kind: 0 duration, 1 calendar
//	16  u64      file id, which is not reused within an index
//	24  u64      number of entries
//	32  i64      due time of the first entry, in ms
//	40  i64      due time of the last entry
//	48  u64      first block of the topic list, numbered like the entry blocks
//	56  u64      number of blocks in the topic list
//	64  u32      CRC-32C of the preceding 64 bytes
//	68  u64      lowest number of an entry
//	76  u64      highest number of an entry
//	84  u32      CRC-32C of the preceding 84 bytes; if it does not match, the two numbers are unknown
//	88           zeros
//
// Version 1 has no topic list. Its header ends at byte 48 with the CRC-32C of the preceding 48 bytes.
//
// Entry blocks of 4,096 bytes follow the header. Each holds 72 entries, except that the last may hold fewer. Entries
// are sorted by due time, and then by number.
//
//	   0  entries of 56 bytes: i64 due, u64 number, u64 position, u64 tag hash, u64 order hash,
//	      u32 size, u32 topic, u32 mark, u16 queue, u16 zero
//	4032  zeros
//	4088  u32  number of entries
//	4092  u32  CRC-32C of the preceding 4,092 bytes, continued over {u64 file id, u64 block number}
//
// The topic list says which entry blocks contain each topic. An unwritten gap may separate it from the entries. It also
// consists of blocks of 4,096 bytes, which form parts of 128 blocks; the last part may be shorter. Each part is sorted
// by topic, and then by block.
//
//	   0  510 pairs, or fewer in the last block of a part: u32 topic, u32 entry block
//	4080  u32  first entry block that the part covers
//	4084  u32  last entry block that the part covers
//	4088  u32  number of pairs in this block
//	4092  u32  CRC-32C, computed as for entry blocks
//
// The manifest lists the valid files and the point in the log for which they are valid. That point is all zeros if the
// index was incomplete.
//
//	 0  8 bytes  "LMQDMANI"
//	 8  u32      version: 1
//	12  u32      number of files
//	16  u64      log position
//	24  u64      position of the last record below it
//	32  u32      checksum of that record
//	36  u32      zero
//	40           32 bytes per file: u64 id, u32 kind, u32 zero, u64 entries, u64 leading entries that are done
//	    u32      CRC-32C of all preceding bytes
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

// fileHeader is the decoded header of a run file.
type fileHeader struct {
	kind        Kind
	id, entries uint64
	first, last int64

	topicsAt, topicBlocks uint64 // first block and length of the topic list; zero if there is none
	minNumber, maxNumber  uint64 // zero if they are unknown
}

// overlaps reports whether the run may have entries in [from, to). The due times of all runs can overlap, but their
// numbers rarely do, so a search for one entry usually needs one run.
func (h *fileHeader) overlaps(from, to Entry) bool {
	if from.Due == to.Due && h.maxNumber != 0 && (h.maxNumber < from.Number || h.minNumber >= to.Number) {
		return false
	}
	return h.last >= from.Due && h.first <= to.Due
}

func (h *fileHeader) put(b []byte) {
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
	binary.LittleEndian.PutUint64(b[68:], h.minNumber)
	binary.LittleEndian.PutUint64(b[76:], h.maxNumber)
	binary.LittleEndian.PutUint32(b[84:], codec.Checksum(0, b[:84]))
}

func parseFileHeader(b []byte) (h fileHeader, err error) {
	if len(b) < blockBytes || string(b[:8]) != fileMagic {
		return h, errors.New("the file header is damaged")
	}
	v, fields := binary.LittleEndian.Uint32(b[8:]), 64
	if v == 1 {
		fields = 48
	}
	if binary.LittleEndian.Uint32(b[fields:]) != codec.Checksum(0, b[:fields]) {
		return h, errors.New("the file header is damaged")
	}
	if v == 0 || v > fileVersion {
		return h, fmt.Errorf("the file has version %d, but this program supports only versions 1 to %d", v, fileVersion)
	}
	h = fileHeader{
		kind: Kind(binary.LittleEndian.Uint32(b[12:])), id: binary.LittleEndian.Uint64(b[16:]), entries: binary.LittleEndian.Uint64(b[24:]),
		first: int64(binary.LittleEndian.Uint64(b[32:])), last: int64(binary.LittleEndian.Uint64(b[40:])),
	}
	if v > 1 {
		h.topicsAt, h.topicBlocks = binary.LittleEndian.Uint64(b[48:]), binary.LittleEndian.Uint64(b[56:])
	}
	if binary.LittleEndian.Uint32(b[84:]) == codec.Checksum(0, b[:84]) {
		h.minNumber, h.maxNumber = binary.LittleEndian.Uint64(b[68:]), binary.LittleEndian.Uint64(b[76:])
	}
	if h.kind >= Kinds || h.entries == 0 || h.entries > 1<<38 || h.topicsAt > 1<<40 || h.topicBlocks > 1<<40 ||
		h.topicBlocks > 0 && h.topicsAt < h.blocks() {
		return h, fmt.Errorf("invalid file header: kind %d, %d entries, %d topic blocks at block %d",
			h.kind, h.entries, h.topicBlocks, h.topicsAt)
	}
	return h, nil
}

// blocks returns the number of entry blocks in the file.
func (h *fileHeader) blocks() uint64 { return (h.entries + blockEntries - 1) / blockEntries }

// bytes returns the size of the file.
func (h *fileHeader) bytes() int64 {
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

// parseBlock verifies the entry block b and appends its entries to dst. The block must hold exactly want entries.
func parseBlock(dst []Entry, b []byte, id, block uint64, want int) ([]Entry, error) {
	if binary.LittleEndian.Uint32(b[blockBytes-4:]) != blockSum(b, id, block) {
		return dst, errors.New("the checksum is wrong")
	}
	if n := binary.LittleEndian.Uint32(b[blockBytes-8:]); int(n) != want {
		return dst, fmt.Errorf("the block has %d entries instead of %d", n, want)
	}
	for i := range want {
		dst = append(dst, parseEntry(b[i*entryBytes:]))
	}
	return dst, nil
}

// manifestFile is the manifest's description of one file. The first done of its entries are no longer needed.
type manifestFile struct {
	id, entries, done uint64
	kind              Kind
}

const (
	manifestBytes     = 40 // size of the part before the list of files
	manifestFileBytes = 32
)

func appendManifest(dst []byte, a Anchor, files []manifestFile) []byte {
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
		dst = binary.LittleEndian.AppendUint64(dst, f.done)
	}
	return binary.LittleEndian.AppendUint32(dst, codec.Checksum(0, dst))
}

func parseManifest(b []byte) (a Anchor, files []manifestFile, err error) {
	if len(b) < manifestBytes+4 || string(b[:8]) != manifestMagic || binary.LittleEndian.Uint32(b[len(b)-4:]) != codec.Checksum(0, b[:len(b)-4]) {
		return a, nil, errors.New("the manifest is damaged")
	}
	if v := binary.LittleEndian.Uint32(b[8:]); v != manifestVersion {
		return a, nil, fmt.Errorf("the manifest has version %d, but this program supports only version %d",
			v, manifestVersion)
	}
	n := int(binary.LittleEndian.Uint32(b[12:]))
	if len(b) != manifestBytes+n*manifestFileBytes+4 {
		return a, nil, fmt.Errorf("the manifest has %d bytes for %d files", len(b), n)
	}
	a = Anchor{Position: binary.LittleEndian.Uint64(b[16:]), Last: binary.LittleEndian.Uint64(b[24:]), CRC: binary.LittleEndian.Uint32(b[32:])}
	files = make([]manifestFile, n)
	for i := range files {
		x := b[manifestBytes+i*manifestFileBytes:]
		files[i] = manifestFile{
			id: binary.LittleEndian.Uint64(x), kind: Kind(binary.LittleEndian.Uint32(x[8:])),
			entries: binary.LittleEndian.Uint64(x[16:]), done: binary.LittleEndian.Uint64(x[24:]),
		}
		if files[i].kind >= Kinds || files[i].done > files[i].entries {
			return a, nil, fmt.Errorf("the manifest lists an invalid file: kind %d, %d of %d entries done",
				files[i].kind, files[i].done, files[i].entries)
		}
	}
	return a, files, nil
}

// writeAtomically durably replaces the file name in dir with what write writes. After a crash, the file has either its
// old or its new contents.
func writeAtomically(fs mmaplog.FS, dir, name string, write func(mmaplog.File) error) error {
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
		return fmt.Errorf("delay: %s: %w", path, errors.Join(err, ignoreNotExist(fs.Remove(path+tmpSuffix))))
	}
	return nil
}

func ignoreNotExist(err error) error {
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	return err
}

// writeAt writes all of b at off, and treats a short write as an error.
func writeAt(f mmaplog.File, b []byte, off int64) error {
	n, err := f.WriteAt(b, off)
	if err == nil && n < len(b) {
		err = io.ErrShortWrite
	}
	return err
}

// isIndexFile reports whether name is a manifest, a run file or a temporary file.
func isIndexFile(name string) bool {
	return name == manifestName || strings.HasSuffix(name, ".run") || strings.HasSuffix(name, tmpSuffix)
}
