package server

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"syscall"

	"github.com/leasemq/leasemq/internal/admin/backup"
	"github.com/leasemq/leasemq/internal/config/secretfile"
	"github.com/leasemq/leasemq/internal/storage/quorum"
	"github.com/leasemq/leasemq/internal/system/fileowner"
	"github.com/leasemq/leasemq/internal/web/httpserver"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// smallestLog is the smallest segment size. A smaller --retention-hard-size probably lacks its unit.
const smallestLog = 64 << 10

// Check calls refuse for each setting that is invalid for a reason that its flag's parser cannot see. It runs at
// startup before any file is created, in "config check", and at each reload.
func (f *Config) Check(ctx context.Context, refuse func(setting string, why error)) {
	if err := mmaplog.CheckSegmentBytes(f.SegmentBytes); err != nil {
		refuse("segment-size", err)
	}
	if f.RetentionHardBytes > 0 && f.RetentionHardBytes < smallestLog {
		why := "the size is too small; the minimum is 64KiB"
		if f.RetentionHardBytes < 1<<10 {
			why = fmt.Sprintf("the size is too small; for gigabytes write %dGB", f.RetentionHardBytes)
		}
		refuse("retention-hard-size", errors.New(why))
	}
	if len(f.Shard) > protocol.MaxFieldBytes {
		refuse("shard", fmt.Errorf("the name has %d bytes, but the limit is %d", len(f.Shard), protocol.MaxFieldBytes))
	}
	if _, _, err := net.SplitHostPort(f.Profiles); f.Profiles != "" && err != nil {
		refuse("profile", err)
	}
	if f.MetricsTokenFile != "" && f.HTTP == "" {
		refuse("metrics-token-file", errors.New("--metrics-token-file needs --http HOST:PORT"))
	}
	if f.HTTPAnywhere && f.HTTP == "" {
		refuse("http-anywhere", errors.New("--http-anywhere needs --http HOST:PORT"))
	}
	if err := checkHTTPHosts(f); err != nil {
		refuse("http-host", err)
	}
	if err := f.checkProxies(); err != nil {
		refuse("trusted-proxy", err)
	}
	if f.HTTPTLS && f.HTTP == "" {
		refuse("http-tls", errors.New("--http-tls needs --http HOST:PORT"))
	} else if f.HTTPTLS && (f.TLS.Cert == "" || f.TLS.Key == "") {
		refuse("http-tls", errors.New(
			"--http-tls needs --tls-cert FILE and --tls-key FILE; 'leasemq cert dev' creates test certificates"))
	}
	f.checkAPI(ctx, refuse)
	if err := f.checkTLS(); err != nil {
		refuse("tls-listen", err)
	}
	f.checkCluster(ctx, refuse)
	f.checkPorts(refuse)
	if err := checkHTTP(ctx, f); err != nil {
		refuse("http", err)
	}
	if err := f.checkConsole(ctx); err != nil {
		refuse("console", err)
	}
	f.FirstUser.check(refuse)
	if err := checkDataDir(f.Data); err != nil {
		refuse("data", err)
	}
}

// CheckStart calls refuse for the further mistakes that Run would find: unusable certificate, token and secret
// files, and a port without TLS that other machines can reach. It returns the warnings about those files.
func (f *Config) CheckStart(ctx context.Context, refuse func(setting string, why error)) (warnings []string) {
	for _, x := range []struct{ setting, file string }{
		{"tls-cert", f.TLS.Cert}, {"tls-key", f.TLS.Key}, {"tls-client-ca", f.TLS.ClientCA}, {"metrics-token-file", f.MetricsTokenFile},
		{"cluster-secret-file", f.Cluster.SecretFile}, {"cluster-extra-secret-file", f.Cluster.ExtraSecretFile},
	} {
		if user, group, hidden := fileowner.HiddenFrom(f.Data, x.file); hidden {
			refuse(x.setting, fmt.Errorf(
				"%s cannot be read by the user %s, who owns the data directory and runs the broker: chgrp %s %[1]s; "+
					"chmod 0640 %[1]s",
				x.file, user, group))
			return nil // root can read the file, so the checks below would pass
		}
	}
	certificates, err := f.openCertificates(slog.New(slog.DiscardHandler))
	if certificates != nil {
		err = certificates.CheckTime()
	}
	if err != nil {
		refuse("tls-cert", err)
	}
	if f.MetricsTokenFile != "" {
		if token, _, err := secretfile.Read(f.MetricsTokenFile); err != nil {
			refuse("metrics-token-file", err)
		} else if secretfile.IsShort(token) {
			warnings = append(warnings, fmt.Sprintf(
				"the metrics token in %s is short enough to be guessed: replace it with a random one of at least %d characters",
				f.MetricsTokenFile, secretfile.MinLength))
		}
	}
	if f.Cluster.enabled() && quorum.RefuseStandby(f.Data) != nil {
		warnings = append(warnings, f.Data+" belongs to a standby, which becomes a single broker. With the settings node and "+
			"cluster, it serves no client until all nodes of a new cluster run: remove them")
	}
	if f.Cluster.SecretFile != "" {
		if _, err := readSecret(f.Cluster.SecretFile); err != nil {
			refuse("cluster-secret-file", err)
		}
	}
	if _, err := readExtraSecret(f.Cluster.ExtraSecretFile); err != nil {
		refuse("cluster-extra-secret-file", err)
	}
	if err := f.checkReach(ctx); err != nil {
		refuse("listen", err)
	}
	return warnings
}

// checkDataDir returns an error if dir cannot become a data directory: it is empty or a backup, or its path contains a
// file or a dangling link. Missing directories are fine, because the broker creates them.
func checkDataDir(dir string) error {
	if dir == "" {
		return errors.New("a directory is needed")
	}
	if err := backup.RefuseWrite(dir); err != nil {
		return err
	}
	for path := filepath.Clean(dir); ; path = filepath.Dir(path) {
		switch info, err := os.Stat(path); {
		case err == nil && !info.IsDir() && path == filepath.Clean(dir):
			return errors.New("that is a file, and a directory is needed")
		case err == nil && !info.IsDir():
			return fmt.Errorf("%s is a file, and a directory is needed", path)
		case !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, syscall.ENOTDIR):
			return nil
		}
		if target, err := os.Readlink(path); err == nil {
			return fmt.Errorf("%s is a link to %s, which is not there: is its disk mounted?", path, target)
		}
	}
}

// openDataWarning returns a warning if every local account may enter or list a data directory, and otherwise "". Access
// for the directory's group is the operator's choice: the packages and Kubernetes' fsGroup grant it. A volume's root
// that belongs to another user is the platform's choice, which the broker's user cannot change. Its files are private.
func openDataWarning(dir string) string {
	info, err := os.Stat(dir)
	if err != nil || info.Mode().Perm()&0o007 == 0 || fileowner.IsForeignVolume(dir) {
		return ""
	}
	return fmt.Sprintf("the data directory %s is open to every local account (mode %#o); to make it private, run: "+
		"chmod o-rwx %[1]s", dir, info.Mode().Perm())
}

// checkReach returns a ConfigError if other machines can reach the port without TLS, unless --listen-anywhere allows
// that. On a broker without users, every client that can connect has all rights.
func (f *Config) checkReach(ctx context.Context) error {
	if f.ListenAnywhere || f.Listen == "" {
		return nil
	}
	err := httpserver.CheckAddr(ctx, f.Listen)
	if err == nil {
		return nil
	}
	return ConfigError{fmt.Errorf(
		"--listen %s: %w. Without TLS others could read the traffic, and without users they could do anything. "+
			"For other machines use --tls-listen and 'leasemq user add'; --listen-anywhere allows it anyway",
		f.Listen, err)}
}
