// Package madefile writes the file that records which version created a data directory.
//
// A directory that has a log but lacks the file comes from version 0.1, and its broker admits other machines without a
// login. Whatever creates a data directory must therefore call Write before it puts a log there.
package madefile

import (
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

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

// IsLegacy reports whether the data directory dir has a log but lacks the file.
func IsLegacy(dir string) bool {
	if _, err := os.Stat(filepath.Join(dir, Name)); !errors.Is(err, fs.ErrNotExist) {
		return false
	}
	files, _ := os.ReadDir(filepath.Join(dir, "log")) // opening the log reports any error
	return slices.ContainsFunc(files, func(f fs.DirEntry) bool { return strings.HasSuffix(f.Name(), ".log") })
}
