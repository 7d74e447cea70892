package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/leasemq/leasemq/httpserver"
)

// On a broker without users, every client that can connect has all rights. By default, a broker therefore serves only
// its own machine. Legacy data directories, which have a log but no madeFile, are exempt: their brokers still admit
// other machines.

// madeFile is the file in a data directory that records which version created the directory.
const madeFile = "made"

type madeFileContent struct {
	Version string `json:"version"`
}

// isLegacyDataDir reports whether a data directory has a log but no madeFile.
func isLegacyDataDir(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, madeFile))
	logs, _ := filepath.Glob(filepath.Join(dir, "log", "*.log"))
	return errors.Is(err, fs.ErrNotExist) && len(logs) > 0
}

// hasLegacyAccess reports whether other machines are admitted because the data directory is a legacy one. That never
// holds for a node of a cluster, where access would depend on which node leads.
func (f *brokerFlags) hasLegacyAccess() bool { return isLegacyDataDir(f.data) && !f.cluster.enabled() }

// writeMadeFile creates the data directory and its madeFile, unless the file exists.
func writeMadeFile(dir string) error {
	path := filepath.Join(dir, madeFile)
	if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	text, err := json.Marshal(madeFileContent{version()})
	if err == nil {
		err = os.MkdirAll(dir, 0o700)
	}
	if err == nil {
		err = os.WriteFile(path, append(text, '\n'), 0o600)
	}
	return err
}

// openDataWarning returns a warning if every local account may enter or list a data directory, and otherwise "". Access
// for the directory's group is the operator's choice: the packages and Kubernetes' fsGroup grant it.
func openDataWarning(dir string) string {
	info, err := os.Stat(dir)
	if err != nil || info.Mode().Perm()&0o007 == 0 {
		return ""
	}
	return fmt.Sprintf("the data directory %s is open to every local account (mode %#o); to make it private, run: "+
		"chmod o-rwx %[1]s", dir, info.Mode().Perm())
}

// checkReach returns a usage error if other machines can reach the port without TLS, unless --listen-anywhere allows
// that. For a legacy data directory, it only logs a warning.
func (f *brokerFlags) checkReach(ctx context.Context, legacy bool, logger *slog.Logger) error {
	if f.listenAnywhere || f.listen == "" {
		return nil
	}
	err := httpserver.CheckAddr(ctx, string(f.listen))
	if err == nil {
		return nil
	}
	if legacy {
		logger.Warn("other machines can reach the port without TLS: they can read its traffic, and have all rights "+
			"if the broker has no users. Use --tls-listen and 'leasemq user add', or confirm with --listen-anywhere",
			"listen", f.listen)
		return nil
	}
	return usageError{fmt.Errorf(
		"--listen %s: %w. Without TLS others could read the traffic, and without users they could do anything. "+
			"For other machines use --tls-listen and 'leasemq user add'; --listen-anywhere allows it anyway",
		f.listen, err)}
}
