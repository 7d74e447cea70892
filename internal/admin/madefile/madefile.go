// Package madefile writes the file that records which version created a data directory.
//
// Version 0.10 admits other machines without a login if a directory has a log but lacks the file. As long as a rollback to
// that version is possible, whatever creates a data directory must call Write before it puts a log there.
package madefile

import (
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/leasemq/leasemq"
	"github.com/leasemq/leasemq/internal/system/durable"
)

// Name is the name of the file in a data directory.
const Name = "made"

// Write durably creates the data directory dir and its file, unless the file exists.
func Write(dir string) error {
	path := filepath.Join(dir, Name)
	if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	text, err := json.Marshal(map[string]string{"version": leasemq.Version()})
	if err != nil {
		return err
	}
	if err := durable.MkdirAll(dir); err != nil {
		return err
	}
	return durable.WriteFile(path, append(text, '\n'))
}
