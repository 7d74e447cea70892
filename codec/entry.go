package codec

import "fmt"

// TypeEntry closes one entry of a cluster's Raft log. The entry consists of this record and all records since the
// previous one of this type. Header.Term is its Raft term. The record changes no state, and occurs only in log segments
// of format version 8.
const TypeEntry Type = 5

// TypeMembers changes the members of a cluster once its entry is committed. Its payload is JSON that only the Raft loop
// reads. It changes no state, and occurs only in log segments of format version 8.
const TypeMembers Type = 6

// EntryBytes is the length of an ENTRY record, with its header.
const EntryBytes = HeaderBytes + 40

// Entry is the payload of an ENTRY record. Its links let a node find any entry in the log without an index file.
type Entry struct {
	Index uint64 // in the Raft log, from 1
	// Begin is the log position of the entry's first record, which is where the previous ENTRY record ends.
	Begin uint64
	// Skip is the position of the ENTRY record whose index is Index without its lowest set bit, or 0 if there is none.
	Skip uint64
	// Commit is an index that was committed when the entry was written.
	Commit uint64
	// Members is the position of the newest MEMBERS record up to this entry, or 0 if there is none.
	Members uint64
}

// Append appends the payload to dst.
func (e *Entry) Append(dst []byte) []byte {
	for _, v := range [...]uint64{e.Index, e.Begin, e.Skip, e.Commit, e.Members} {
		dst = le.AppendUint64(dst, v)
	}
	return dst
}

// Decode reads a payload. It fails if the payload has the wrong length or contradicts itself.
func (e *Entry) Decode(b []byte) error {
	if len(b) != EntryBytes-HeaderBytes {
		return fmt.Errorf("codec: an ENTRY record has a payload of %d bytes", len(b))
	}
	*e = Entry{le.Uint64(b), le.Uint64(b[8:]), le.Uint64(b[16:]), le.Uint64(b[24:]), le.Uint64(b[32:])}
	if e.Commit >= e.Index || e.Skip >= e.Begin {
		return fmt.Errorf("codec: an ENTRY record refers to later entries: %+v", *e)
	}
	return nil
}
