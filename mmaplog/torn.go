package mmaplog

import (
	"bytes"
	"errors"
	"hash/crc32"
	"slices"

	"github.com/leasemq/leasemq/codec"
)

// No promise covers the last flush before a crash. A bad record there is either part of a write that the crash
// interrupted, or it was flushed and has been damaged since. A node of a cluster must know which, because it may have
// confirmed the record to the leader. Segments start as zeros, so an interrupted write leaves zeros where bytes are
// missing. Anything else is treated as possible damage, unless the node cannot have confirmed the record.

const (
	sectorBytes = 512
	// entryPrefixBytes is the part of an ENTRY record before its commit index. A whole record has data beyond that.
	entryPrefixBytes = codec.HeaderBytes + 24
	// layoutBytes is the start of a header: the length, the checksum and the type, which decide what the checksum
	// covers.
	layoutBytes = 10
)

// reportDoubt calls Options.OnDoubt unless the log ends cleanly or with an interrupted write.
func (v *recoverer) reportDoubt() error {
	if v.l.o.OnDoubt == nil || v.discards() || len(v.files) == 0 {
		return nil
	}
	if v.index < v.end() { // otherwise a file was lost: see Log.mayEnd
		if torn, err := v.tailIsTorn(); torn || err != nil {
			return err
		}
	}
	v.r.doubted = true
	return v.l.o.OnDoubt(v.r.End)
}

// tailIsTorn reports whether an interrupted write explains the bytes that follow the last good record.
func (v *recoverer) tailIsTorn() (bool, error) {
	off, end := v.stop.off, v.leftovers[0].used
	if end == noOffset {
		return true, nil
	}
	s := v.scanOf(v.index, nil)
	followed := slices.ContainsFunc(v.leftovers[1:], func(b leftovers) bool { return b.used != noOffset })
	if v.leftovers[0].records > 0 {
		errFound := errors.New("found")
		if _, err := s.search(off, func(r Record) error {
			end, followed = v.l.geo.offset(r.Header.Position), true
			return errFound
		}); err != nil && !errors.Is(err, errFound) {
			return false, err
		}
	}
	// The bad record may end with zeros, so read beyond its last nonzero byte.
	raw := make([]byte, min(s.size-off, MaxRecordBytes+sectorBytes))
	if err := readFull(s.file, s.path, raw, off); err != nil {
		return false, err
	}
	bad := min(int(end-off), len(raw))
	switch {
	case len(raw) < codec.HeaderBytes:
		return false, nil
	case len(v.leftovers) == 1 && codec.ParseHeader(raw).Type == codec.TypeSegmentEnd:
		return false, nil // the next file was lost: see Log.mayEnd
	case isEntryWithWrongLayout(raw):
		return false, nil
	case !followed && isUnclosedRecord(raw, bad, v.r.End):
		return true, nil
	case isOneBitFromRecord(raw):
		return false, nil
	case followed:
		return hasZeroSector(raw, bad, off), nil
	case bad <= entryPrefixBytes || hasZeroSector(raw, min(max(bad, codec.EntryBytes), len(raw)), off):
		return true, nil
	}
	return v.lacksOnlyMembers(raw[:bad])
}

// lacksOnlyMembers reports whether the last bytes of the log are an ENTRY record without the end of its last field,
// codec.Entry.Members. That field may rightly be zero, but the earlier records tell its value.
func (v *recoverer) lacksOnlyMembers(last []byte) (bool, error) {
	record := make([]byte, codec.EntryBytes)
	copy(record, last)
	var e codec.Entry
	if e.Decode(record[codec.HeaderBytes:]) != nil {
		return false, nil
	}
	if e.Members = v.chain.last.Position; v.chain.last.Type != codec.TypeMembers {
		previous, err := v.entryBefore(e.Begin)
		if err != nil {
			return false, err
		}
		e.Members = previous.Members
	}
	record = e.Append(record[:codec.HeaderBytes])
	return bytes.HasPrefix(record, last) && isRecord(record), nil
}

// entryBefore decodes the bytes before a position as the payload of an ENTRY record. The position may come from a damaged
// record, so the caller must check the result.
func (v *recoverer) entryBefore(position uint64) (e codec.Entry, err error) {
	index, off := v.l.geo.segment(position), v.l.geo.offset(position)
	if index < v.first || position > v.r.End || off < codec.EntryBytes {
		return e, nil
	}
	s, payload := v.scanOf(index, nil), make([]byte, codec.EntryBytes-codec.HeaderBytes)
	if err := readFull(s.file, s.path, payload, off-int64(len(payload))); err != nil {
		return e, err
	}
	_ = e.Decode(payload)
	return e, nil
}

// isEntryWithWrongLayout reports whether raw begins with an ENTRY record of which only the type or the length is wrong.
func isEntryWithWrongLayout(raw []byte) bool {
	h, record := codec.ParseHeader(raw), bytes.Clone(raw[:min(len(raw), codec.EntryBytes)])
	h.Type, h.Length = codec.TypeEntry, codec.EntryBytes
	h.Put(record)
	return isRecord(record) && !isRecord(raw)
}

// isUnclosedRecord reports whether the first n bytes of raw, with which the log ends, belong to one record that is not an
// ENTRY record. A node confirms nothing that no ENTRY record closes, so it does not matter why that record is bad.
func isUnclosedRecord(raw []byte, n int, position uint64) bool {
	h := codec.ParseHeader(raw)
	return h.Position == position && h.Type != codec.TypeEntry && n <= int(h.Length) && !hasFlippedLayoutBit(raw)
}

// hasZeroSector reports whether one of the first n bytes of raw lies in a sector whose part of raw is all zeros. raw
// begins at the offset off of its file.
func hasZeroSector(raw []byte, n int, off int64) bool {
	for from := 0; from < n; {
		to := min(from+sectorBytes-int((off+int64(from))%sectorBytes), len(raw))
		if bytes.Equal(raw[from:to], zeroes[:to-from]) {
			return true
		}
		from = to
	}
	return false
}

// hasFlippedLayoutBit reports whether flipping one bit in the first layoutBytes makes raw begin with a good record.
func hasFlippedLayoutBit(raw []byte) bool {
	for bit := range 8 * layoutBytes {
		raw[bit/8] ^= 1 << (bit % 8)
		_, _, _, err := codec.ReadRecord(raw)
		if raw[bit/8] ^= 1 << (bit % 8); err == nil {
			return true
		}
	}
	return false
}

// isOneBitFromRecord reports whether flipping one bit makes raw begin with a good record. It tells a flipped bit from a
// missing sector even in a record that has sectors of zeros.
func isOneBitFromRecord(raw []byte) bool {
	if hasFlippedLayoutBit(raw) {
		return true
	}
	h := codec.ParseHeader(raw)
	stored, payloadAt := h.CRC, codec.HeaderBytes+h.Type.AssignedBytes()
	if int64(h.Length) < int64(payloadAt) || int64(h.Length) > int64(len(raw)) {
		return false
	}
	record := bytes.Clone(raw[:h.Length])
	codec.Seal(record, &h, h.Type.AssignedBytes(), codec.Checksum(0, record[payloadAt:]))
	// A CRC is linear: a flipped bit changes it by a value that depends only on the bit's distance from the end.
	change := uint32(1)
	for range 8 * len(record) {
		if change = change>>1 ^ change&1*crc32.Castagnoli; change == stored^h.CRC {
			return true
		}
	}
	return false
}

// IsDamagedRecord reports whether the invalid record at a position was written completely and has changed since. Use it
// for the End of a Tail that is Torn. It reports false whenever an interrupted or a running write could explain the
// bytes, so it misses damage that leaves zeros, and much of the damage to records that contain zeros.
func (r *Reader) IsDamagedRecord(position uint64) (bool, error) {
	if r.checkPosition(position) != nil {
		return false, nil
	}
	f, off := &r.files[r.fileOf(position)], r.geo.offset(position)
	raw := make([]byte, max(0, min(f.size-off, MaxRecordBytes+sectorBytes)))
	if len(raw) < codec.HeaderBytes {
		return false, nil
	}
	if err := readFull(f.disk, f.path, raw, off); err != nil {
		return false, err
	}
	h := codec.ParseHeader(raw)
	if h.Length < codec.HeaderBytes || int64(h.Length) > int64(len(raw)) || hasZeroSector(raw, int(h.Length), off) {
		return false, nil
	}
	record := raw[:h.Length]
	if isRecord(record) { // a running broker has completed it
		return false, nil
	}
	payload := record[min(codec.HeaderBytes+h.Type.AssignedBytes(), len(record)):]
	if h.Position == position && len(payload) > 0 && payload[len(payload)-1] != 0 &&
		!bytes.Contains(payload, zeroes[:codec.Align]) {
		return true, nil // no part of it is missing
	}
	// In a long record, a flip of some bit too often matches the checksum by chance.
	return len(record) <= maxBitSearchBytes && isOneBitFromRecord(raw) && !lacksOneTrailingBit(record), nil
}

// maxBitSearchBytes keeps the chance that a torn record is one bit from a valid one below 1 in 100,000.
const maxBitSearchBytes = 4 << 10

func isRecord(raw []byte) bool {
	_, _, _, err := codec.ReadRecord(raw)
	return err == nil
}

// lacksOneTrailingBit reports whether setting one bit in the zeros at the end of record makes it valid. A write that
// stopped before that bit leaves the same bytes.
func lacksOneTrailingBit(record []byte) bool {
	for bit := 8 * len(bytes.TrimRight(record, "\x00")); bit < 8*len(record); bit++ {
		record[bit/8] = 1 << (bit % 8)
		valid := isRecord(record)
		if record[bit/8] = 0; valid {
			return true
		}
	}
	return false
}
