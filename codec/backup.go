package codec

// TypeBackup records that a client has stored a complete backup. It needs format version 12.
const TypeBackup Type = 44

// RowBackup is the newest Backup, in snapshots of format version 12 and later.
const RowBackup RowKind = 44

// Backup is the payload of a BACKUP record.
//
//wire:record
type Backup struct {
	AtMs uint64 // the wall clock when the backup ended, in ms since 1970
}

// Type returns TypeBackup.
func (*Backup) Type() Type { return TypeBackup }
