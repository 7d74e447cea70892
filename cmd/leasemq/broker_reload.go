package main

import (
	"context"
	"log/slog"
	"os"
	"strings"

	"github.com/spf13/pflag"

	"github.com/leasemq/leasemq/internal/config/settings"
	"github.com/leasemq/leasemq/internal/server"
)

// settingsReloader reads the settings of a running broker again, and logs what has changed.
type settingsReloader struct {
	started *brokerSettings // the settings at startup
	current *brokerSettings // the settings of the last reload
	read    func(context.Context) *brokerSettings
	log     *slog.Logger
}

// reload implements server.Process.Reload. If any setting is invalid, it applies none.
func (r *settingsReloader) reload(ctx context.Context, apply func(*server.Config)) {
	log, before := r.log, r.current
	next := before
	if info, err := os.Stat(before.File); err != nil || info.Mode().IsRegular() { // a pipe can be read only once
		next = r.read(ctx)
	}
	if next.File == "" && before.File != "" {
		log.Error("the configuration is not changed: its file is gone", "file", before.File)
		return
	}
	if len(next.Mistakes) > 0 {
		listed, _ := settings.Listed(next.Mistakes)
		for _, m := range listed {
			// The mistake is part of the message, because the log suppresses repeats of the same message.
			log.Error("a mistake in the configuration: " + m.String())
		}
		log.Error("the configuration is not changed", "file", next.File, "mistakes", len(next.Mistakes))
		return
	}
	for _, warning := range next.RelativePaths() {
		log.Warn(warning)
	}
	apply(&next.Config)
	var changed, waiting []string
	next.Flags.VisitAll(func(f *pflag.Flag) {
		was := before
		if !server.IsLive(f.Name) {
			was = r.started
		}
		is := f.Value.String()
		switch {
		case is == was.Flags.Lookup(f.Name).Value.String():
		case !server.IsLive(f.Name):
			waiting = append(waiting, f.Name)
		case settings.IsSecret(f):
			changed = append(changed, f.Name)
		default:
			changed = append(changed, f.Name+"="+is)
		}
	})
	r.current = next
	if next.File != "" {
		log.Info("configuration read again", "file", next.File, "changed", strings.Join(changed, " "))
	}
	if len(waiting) > 0 {
		log.Warn("these settings change at the next start of the broker", "settings", strings.Join(waiting, ", "))
	}
}
