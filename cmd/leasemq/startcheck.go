package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/leasemq/leasemq/internal/admin/madefile"
	"github.com/leasemq/leasemq/internal/config/secretfile"
)

// checkStart records the further mistakes that a starting broker would find: unusable certificate, token and secret
// files, and a port without TLS that other machines can reach. It returns the warnings about those files.
func (s *brokerSettings) checkStart(ctx context.Context) (warnings []string) {
	for _, x := range []struct{ setting, file string }{
		{"tls-cert", s.tls.cert}, {"tls-key", s.tls.key}, {"tls-client-ca", s.tls.clientCA}, {"metrics-token-file", s.metricsToken},
		{"cluster-secret-file", s.cluster.secretFile}, {"cluster-extra-secret-file", s.cluster.extraSecretFile},
	} {
		if user, group, hidden := hiddenFrom(s.data, x.file); hidden {
			s.Refuse(x.setting, fmt.Errorf(
				"%s cannot be read by the user %s, who owns the data directory and runs the broker: chgrp %s %[1]s; "+
					"chmod 0640 %[1]s",
				x.file, user, group))
			return nil // root can read the file, so the checks below would pass
		}
	}
	certificates, err := s.openCertificates(slog.New(slog.DiscardHandler))
	if certificates != nil {
		err = certificates.CheckTime()
	}
	if err != nil {
		s.Refuse("tls-cert", err)
	}
	if s.metricsToken != "" {
		if token, _, err := secretfile.Read(s.metricsToken); err != nil {
			s.Refuse("metrics-token-file", err)
		} else if secretfile.IsShort(token) {
			warnings = append(warnings, fmt.Sprintf(
				"the metrics token in %s is short enough to be guessed: replace it with a random one of at least %d characters",
				s.metricsToken, secretfile.MinLength))
		}
	}
	if s.cluster.secretFile != "" {
		if _, err := readSecret(s.cluster.secretFile); err != nil {
			s.Refuse("cluster-secret-file", err)
		}
	}
	if _, err := readExtraSecret(s.cluster.extraSecretFile); err != nil {
		s.Refuse("cluster-extra-secret-file", err)
	}
	// Skip this check without access to the data directory, because it may be a legacy one.
	if _, err := os.Stat(filepath.Join(s.data, madefile.Name)); err == nil || errors.Is(err, fs.ErrNotExist) {
		if err := s.checkReach(ctx, s.hasLegacyAccess(), slog.New(slog.DiscardHandler)); err != nil {
			s.Refuse("listen", err)
		}
	}
	return warnings
}
