package quorum

import (
	"fmt"
	"os"
	"path/filepath"
)

// StandbyFile names the file, relative to a data directory, that makes the directory a standby's.
const StandbyFile = "standby.json"

// Standby is the Quorum of a standby.
type Standby interface {
	Quorum
	// SourceVersion is mmaplog.Options.SourceVersion.
	SourceVersion() uint32
}

// RefuseStandby returns an error if a data directory belongs to a standby. A standby could not continue a log that
// anything else has changed.
func RefuseStandby(dir string) error {
	if _, err := os.Lstat(filepath.Join(dir, StandbyFile)); err != nil {
		return nil
	}
	return fmt.Errorf("%s belongs to a standby. To take over from its source, run: leasemq standby promote --data %[1]s", dir)
}
