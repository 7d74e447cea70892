package work

import (
	"log/slog"
	"strings"
	"testing"
)

func TestSlowStartMentionsNpmOnlyBehindALauncher(t *testing.T) {
	for command, want := range map[string]bool{
		"npm|start": true, "/usr/bin/npx|tsx|worker.ts": true, "sh|-c|cd app && yarn start": true,
		"python|-m|leasemq|app:app": false, "./npm-audit.sh": false, "node|/opt/npm/worker.js": false,
	} {
		var log strings.Builder
		logStillStarting(slog.New(slog.NewTextHandler(&log, nil)), strings.Split(command, "|"))
		if !strings.Contains(log.String(), "still starting") || strings.Contains(log.String(), "npm") != want {
			t.Errorf("%s: %s", command, &log)
		}
	}
}
