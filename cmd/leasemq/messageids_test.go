package main

import (
	"os"
	"strings"
	"testing"
	"time"
)

// The clock of a simulation stands still, so all brokers start in the same second and write equal logs.
func TestMessageIDsDifferBetweenBrokers(t *testing.T) {
	simulate(t, func(t *testing.T) {
		send := func(b *simulatedBroker, flags ...string) string {
			args := append([]string{"send", "--topic", "payments", "-o", "json", "pay"}, flags...)
			lines := strings.Fields(at(t, b, "", args...).stdout)
			return object(t, lines[len(lines)-1])["id"].(string)
		}
		wantDifferent := func(a, b *simulatedBroker) {
			t.Helper()
			for _, flags := range [][]string{nil, {"--delay", "1h"}} {
				if x, y := send(a, flags...), send(b, flags...); x == y || x[:9] != y[:9] {
					t.Errorf("with the flags %q, the ids are %s and %s, want different ones of one epoch", flags, x, y)
				}
			}
		}
		original := newBroker(t)
		wantDifferent(original, newBroker(t))
		id := send(original, "--unique-key", "k")
		original.stop()

		time.Sleep(time.Minute)
		var copies [2]*simulatedBroker
		for i := range copies {
			dir := t.TempDir()
			if err := os.CopyFS(dir, os.DirFS(original.Dir)); err != nil {
				t.Fatal(err)
			}
			copies[i] = newBroker(t, "--data", dir)
		}
		wantDifferent(copies[0], copies[1])
		if again := send(copies[0], "--unique-key", "k"); again != id {
			t.Errorf("a repeated send gets the id %s, want %s", again, id)
		}
		if shown := at(t, copies[1], "", "message", "show", id).stdout; !strings.Contains(shown, "payments") {
			t.Errorf("message show: %s", shown)
		}
	})
}
