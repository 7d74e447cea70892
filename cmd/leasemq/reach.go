package main

import (
	"context"
	"fmt"
	"log/slog"
	"os"

	"github.com/leasemq/leasemq/httpserver"
	"github.com/leasemq/leasemq/internal/admin/madefile"
)

// On a broker without users, every client that can connect has all rights. By default, a broker therefore serves only
// its own machine. Legacy data directories, which have a log but no file "made", are exempt: their brokers still
// admit other machines.

// hasLegacyAccess reports whether other machines are admitted because the data directory is a legacy one. That never
// holds for a node of a cluster, where access would depend on which node leads.
func (f *brokerFlags) hasLegacyAccess() bool {
	return madefile.IsLegacy(f.data) && !f.cluster.enabled()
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
