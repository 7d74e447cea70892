package main

import (
	"strings"
	"testing"
)

// Whoever drops dead letters at a terminal is asked, with their number.
func TestDropAsksAtTheTerminal(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := startWithDead(t, 3)
		drop := []string{"dlq", "drop", "--group", "billing", "--everything"}
		r := atTerminal(t, b, "n\n", drop...)
		if r.code != exitError || r.stdout != "" || !strings.Contains(r.stderr, "3 dead letters of billing match") || !strings.Contains(r.stderr, "Drop them? [y/N]") || !strings.Contains(r.stderr, "nothing was done") {
			t.Errorf("answered with n: exit code %d, %s%s", r.code, r.stdout, r.stderr)
		}
		if r := atTerminal(t, b, "", append(drop, "--dry-run")...); r.code != exitOK || strings.Contains(r.stderr, "y/N") {
			t.Errorf("--dry-run: exit code %d, %s%s", r.code, r.stdout, r.stderr)
		}
		if r := atTerminal(t, b, "y\n", drop...); r.code != exitOK || r.stdout != "dropped 3 of 3 dead letters of billing\n" {
			t.Errorf("answered with y: exit code %d, %s%s", r.code, r.stdout, r.stderr)
		}
	})
}
