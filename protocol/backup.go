package protocol

var (
	_ Body = (*BeginBackupRequest)(nil)
	_ Body = (*BeginBackupAnswer)(nil)
	_ Body = (*ReadBackupRequest)(nil)
	_ Body = (*ReadBackupAnswer)(nil)
	_ Body = (*EndBackupRequest)(nil)
)

// BeginBackupRequest starts a backup and fixes its contents. To continue an earlier backup, set the fields to those of
// its BeginBackupAnswer. Otherwise leave them 0.
type BeginBackupRequest struct {
	LastPosition uint64
	LastCRC      uint32
}

// BeginBackupAnswer describes the contents of a backup: the log from First up to Position, the snapshots, and the
// receipt key.
type BeginBackupAnswer struct {
	Backup       uint64 // id of the backup, for READ_BACKUP and END_BACKUP
	First        uint64 // position at which the oldest segment file begins
	Position     uint64 // position at which the backup's log ends
	LastPosition uint64 // position of the last record before Position
	LastCRC      uint32 // checksum of that record
	Epoch        uint32
	SegmentBytes uint64
	AtMs         uint64 // the broker's wall clock, ms since 1970
	Continues    bool   // the log continues the earlier backup, whose complete segments are still valid
	Snapshots    []SnapshotFile
}

// SnapshotFile is the log position and the size of a snapshot.
type SnapshotFile struct {
	Position uint64
	Bytes    uint64
}

// The kinds of files for ReadBackupRequest.Of.
const (
	BackupLog      uint8 = 0 // the segment whose first byte is at Position
	BackupSnapshot uint8 = 1 // the snapshot at Position
	BackupKey      uint8 = 2 // receipt.key
)

// ReadBackupRequest reads part of a file of a backup. Segments must be read in order.
type ReadBackupRequest struct {
	Backup   uint64
	Of       uint8
	Position uint64
	Offset   uint64 // byte offset in the file
	Length   uint32 // 1 to MaxBackupBytes
}

// ReadBackupAnswer contains all the requested bytes.
type ReadBackupAnswer struct{ Data []byte }

// EndBackupRequest ends a backup. It is not an error if the backup has already ended.
type EndBackupRequest struct {
	Backup   uint64
	Complete bool // the client has stored the whole backup
}

func (m *BeginBackupRequest) Append(dst []byte) []byte {
	return appendU32(appendU64(dst, m.LastPosition), m.LastCRC)
}

func (m *BeginBackupRequest) Decode(b []byte) error {
	r := reader{b: b, body: "BEGIN_BACKUP request"}
	m.LastPosition = r.u64("last_position")
	m.LastCRC = r.u32("last_crc")
	return r.done()
}

func (m *BeginBackupAnswer) Append(dst []byte) []byte {
	dst = appendU64(appendU64(appendU64(appendU64(dst, m.Backup), m.First), m.Position), m.LastPosition)
	dst = appendU64(appendU64(appendU32(appendU32(dst, m.LastCRC), m.Epoch), m.SegmentBytes), m.AtMs)
	dst = appendCount(appendBool(dst, m.Continues), len(m.Snapshots))
	for _, s := range m.Snapshots {
		dst = appendU64(appendU64(dst, s.Position), s.Bytes)
	}
	return dst
}

func (m *BeginBackupAnswer) Decode(b []byte) error {
	r := reader{b: b, body: "BEGIN_BACKUP answer"}
	m.Backup = r.u64("backup")
	m.First = r.u64("first")
	m.Position = r.u64("position")
	m.LastPosition = r.u64("last_position")
	m.LastCRC = r.u32("last_crc")
	m.Epoch = r.u32("epoch")
	m.SegmentBytes = r.u64("segment_bytes")
	m.AtMs = r.u64("at_ms")
	m.Continues = r.bool("continues")
	m.Snapshots = resize(m.Snapshots, r.count("snapshots", 16, 0))
	for i := range m.Snapshots {
		r.entry("snapshots", i)
		m.Snapshots[i] = SnapshotFile{r.u64("position"), r.u64("bytes")}
	}
	return r.done()
}

func (m *ReadBackupRequest) Append(dst []byte) []byte {
	dst = appendU64(append(appendU64(dst, m.Backup), m.Of), m.Position)
	return appendU32(appendU64(dst, m.Offset), m.Length)
}

func (m *ReadBackupRequest) Decode(b []byte) error {
	r := reader{b: b, body: "READ_BACKUP request"}
	m.Backup = r.u64("backup")
	m.Of = r.u8("of")
	m.Position = r.u64("position")
	m.Offset = r.u64("offset")
	m.Length = r.u32("length")
	return r.done()
}

// Validate checks bounds.
func (m *ReadBackupRequest) Validate() error {
	if m.Length == 0 || m.Length > MaxBackupBytes {
		return invalid(MaxBackupBytes, "a piece of %d bytes, 1 to %d are legal", m.Length, MaxBackupBytes)
	}
	if m.Of > BackupKey {
		return invalid(uint64(BackupKey), "a file of kind %d, 0 to %d are legal", m.Of, BackupKey)
	}
	if m.Offset > 1<<62 || m.Position > 1<<62 {
		return invalid(1<<62, "offset %d at position %d is beyond the end of any file", m.Offset, m.Position)
	}
	return nil
}

func (m *ReadBackupAnswer) Append(dst []byte) []byte { return appendLong(dst, m.Data) }

func (m *ReadBackupAnswer) Decode(b []byte) error {
	r := reader{b: b, body: "READ_BACKUP answer"}
	m.Data = r.long("data")
	return r.done()
}

func (m *EndBackupRequest) Append(dst []byte) []byte {
	return appendBool(appendU64(dst, m.Backup), m.Complete)
}

func (m *EndBackupRequest) Decode(b []byte) error {
	r := reader{b: b, body: "END_BACKUP request"}
	m.Backup = r.u64("backup")
	m.Complete = r.bool("complete")
	return r.done()
}
