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

// Whoever reaches a port without TLS and without users may do everything. So a broker is for its own machine until it
// is told otherwise. Data directories from before that rule go on as they did: they lack madeFile.

// madeFile says which version has made a data directory.
const madeFile = "made"

type madeBy struct {
	Version string `json:"version"`
}

// madeBefore tells whether a data directory has a log from before madeFile.
func madeBefore(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, madeFile))
	logs, _ := filepath.Glob(filepath.Join(dir, "log", "*.log"))
	return errors.Is(err, fs.ErrNotExist) && len(logs) > 0
}

// admitsAsBefore reports whether other machines are admitted because the data directory is old. That never holds for a
// node of a cluster, where it would depend on which node leads.
func (f *brokerFlags) admitsAsBefore() bool { return madeBefore(f.data) && !f.cluster.enabled() }

// noteMade leaves madeFile in a new data directory.
func noteMade(dir string) error {
	path := filepath.Join(dir, madeFile)
	if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	text, err := json.Marshal(madeBy{version()})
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

// checkReach refuses a port without TLS that other machines reach. old: the directory was made before that was refused.
func (f *brokerFlags) checkReach(ctx context.Context, old bool, logger *slog.Logger) error {
	if f.listenAnywhere || f.listen == "" {
		return nil
	}
	err := httpserver.CheckAddr(ctx, string(f.listen))
	if err == nil {
		return nil
	}
	if old {
		logger.Warn("other machines reach the port without TLS: whoever does can read, and without users do, everything. "+
			"Use --tls-listen and 'leasemq user add', or say that it is meant by --listen-anywhere", "listen", f.listen)
		return nil
	}
	return usageError{fmt.Errorf(
		"--listen %s: %w. Without TLS others could read the traffic, and without users they could do anything. "+
			"For other machines use --tls-listen and 'leasemq user add'; --listen-anywhere allows it anyway",
		f.listen, err)}
}
