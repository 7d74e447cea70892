// Package backup copies the data of a running broker to a directory or a tar stream, and restores it.
//
// A backup consists of the files of a data directory, under the same names, and of backup.json, which lists them with
// their checksums. The files are in a state that a crash of the broker could leave, so an ordinary start recovers them.
// The contents of each file are checked while it is copied (damage.go).
//
// An interrupted backup leaves the previous one intact (directory.go), and no broker starts on an interrupted restore
// (restore.go). The lock file of the destination keeps other backups, restores and brokers out.
package backup

import (
	"encoding/json"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"regexp"
	"time"
)

const (
	manifestName = "backup.json"
	keyName      = "receipt.key"
	format       = 1
)

// Manifest describes a backup. It is the content of backup.json.
type Manifest struct {
	Format int `json:"format"`
	// Time is when the backup began, by the broker's clock. The backup has everything that was answered before.
	Time         time.Time `json:"time"`
	By           string    `json:"by"` // the version of leasemq that made the backup
	SegmentBytes int64     `json:"segment_bytes"`
	Position     uint64    `json:"position"`      // end of the log
	LastPosition uint64    `json:"last_position"` // position of the last record
	LastCRC      uint32    `json:"last_crc32c"`
	Files        []File    `json:"files"`
}

// File is a file of a backup.
type File struct {
	Name  string `json:"name"`
	Bytes int64  `json:"bytes"` // for a segment, without the zeros after the end of the log
	CRC   uint32 `json:"crc32c"`
	// ModifiedNs is the modification time of the file in a backup directory when its checksum was last known to be
	// right.
	ModifiedNs int64 `json:"modified_ns,omitempty"`
	// Intact says that the contents of the file were checked too, and have no damage. The next backup checks other files again.
	Intact bool `json:"intact,omitempty"`
}

// Bytes returns the total size of the files.
func (m *Manifest) Bytes() (n int64) {
	for i := range m.Files {
		n += m.Files[i].Bytes
	}
	return n
}

// Names returns the names of the files, with slashes as separators.
func (m *Manifest) Names() []string {
	names := make([]string, len(m.Files))
	for i := range m.Files {
		names[i] = m.Files[i].Name
	}
	return names
}

func (m *Manifest) file(name string) *File {
	for i := range m.Files {
		if m.Files[i].Name == name {
			return &m.Files[i]
		}
	}
	return nil
}

var (
	segmentName  = regexp.MustCompile(`^log/[0-9]{20}\.log$`)
	snapshotName = regexp.MustCompile(`^snapshots/[0-9]{20}\.snap$`)
)

// check refuses a manifest that is damaged or too new, or that names a file outside a data directory.
func (m *Manifest) check() error {
	if m.Format > format {
		return fmt.Errorf("%s has format %d, but this leasemq knows formats up to %d: use a newer release", manifestName, m.Format, format)
	}
	if m.Format < 1 || m.SegmentBytes <= 0 || m.SegmentBytes > 4<<30 || m.file(keyName) == nil {
		return fmt.Errorf("%s is damaged", manifestName)
	}
	seen := map[string]bool{}
	for _, f := range m.Files {
		if err := checkName(f.Name); err != nil {
			return err
		}
		if f.Bytes < 0 || segmentName.MatchString(f.Name) && f.Bytes > m.SegmentBytes || seen[f.Name] {
			return fmt.Errorf("%s is damaged: %s", manifestName, f.Name)
		}
		seen[f.Name] = true
	}
	return nil
}

func checkName(name string) error {
	if name != keyName && !segmentName.MatchString(name) && !snapshotName.MatchString(name) {
		return fmt.Errorf("%q is not the name of a backup file", name)
	}
	return nil
}

// size returns the size of a file in a data directory, where each segment has its full length.
func (m *Manifest) size(f *File) int64 {
	if segmentName.MatchString(f.Name) {
		return m.SegmentBytes
	}
	return f.Bytes
}

func readManifest(path string) (*Manifest, error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	return parseManifest(b)
}

func parseManifest(b []byte) (*Manifest, error) {
	m := new(Manifest)
	if err := json.Unmarshal(b, m); err != nil {
		return nil, fmt.Errorf("%s is damaged: %w", manifestName, err)
	}
	return m, m.check()
}

func (m *Manifest) encode() []byte {
	b, err := json.MarshalIndent(m, "", "  ")
	if err != nil {
		panic(err) // a Manifest has only plain fields
	}
	return append(b, '\n')
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// pathIn returns the path of a file, whose name has slashes, in a backup or a data directory.
func pathIn(dir, name string) string { return filepath.Join(dir, filepath.FromSlash(name)) }
