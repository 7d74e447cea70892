package protocol

// BeginBackupRequest starts a backup and fixes its contents. To continue an earlier backup, set the fields to those of
// its BeginBackupAnswer. Otherwise leave them 0.
//
//wire:layout "BEGIN_BACKUP request" snake_case LastPosition LastCRC
type BeginBackupRequest struct {
	LastPosition uint64
	LastCRC      uint32
}

// BeginBackupAnswer describes the contents of a backup: the log from First up to Position, the snapshots, and the
// receipt key.
//
//wire:layout "BEGIN_BACKUP answer" snake_case Backup First Position LastPosition LastCRC Epoch SegmentBytes AtMs
//wire:layout Continues Snapshots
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
//
//wire:layout Position Bytes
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
//
//wire:layout "READ_BACKUP request" Backup Of Position Offset Length
type ReadBackupRequest struct {
	Backup   uint64
	Of       uint8
	Position uint64
	Offset   uint64 // byte offset in the file
	Length   uint32 // 1 to MaxBackupBytes
}

// ReadBackupAnswer contains all the requested bytes.
//
//wire:layout "READ_BACKUP answer" Data:long
type ReadBackupAnswer struct{ Data []byte }

// EndBackupRequest ends a backup. It is not an error if the backup has already ended.
//
//wire:layout "END_BACKUP request" Backup Complete
type EndBackupRequest struct {
	Backup   uint64
	Complete bool // the client has stored the whole backup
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
