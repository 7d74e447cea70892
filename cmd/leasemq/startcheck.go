package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/leasemq/leasemq/internal/secretfile"
)

// checkStart finds what a start would find behind the settings: files, and ports that are too open.
func (s *brokerSettings) checkStart(ctx context.Context) {
	for _, x := range []struct{ setting, file string }{
		{"tls-cert", s.tls.cert}, {"tls-key", s.tls.key}, {"tls-client-ca", s.tls.clientCA}, {"metrics-token-file", s.metricsToken},
		{"cluster-secret-file", s.cluster.secretFile}, {"cluster-extra-secret-file", s.cluster.extraSecretFile},
	} {
		if user, group, hidden := hiddenFrom(s.data, x.file); hidden {
			s.Refuse(x.setting, fmt.Errorf(
				"%s cannot be read by the user %s, who owns the data directory and runs the broker: chgrp %s %[1]s; "+
					"chmod 0640 %[1]s",
				x.file, user, group))
			return // it can be read here, so the rest would say that all is well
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
		if _, _, err := secretfile.Read(s.metricsToken); err != nil {
			s.Refuse("metrics-token-file", err)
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
	// Who may not look into the directory does not know whether it is an old one.
	if _, err := os.Stat(filepath.Join(s.data, madeFile)); err == nil || errors.Is(err, fs.ErrNotExist) {
		if err := s.checkReach(ctx, s.admitsAsBefore(), slog.New(slog.DiscardHandler)); err != nil {
			s.Refuse("listen", err)
		}
	}
}
