package server

import (
	"os"
	"path/filepath"
	"testing"
)

func TestNodesUseTLSBeyondTheLoopback(t *testing.T) {
	t.Parallel()
	for _, x := range []struct {
		setting, third string
		want           bool
	}{
		{"auto", "[::1]:3", false}, {"auto", "192.0.2.3", true}, {"auto", "node-c.example", true},
		{"always", "127.0.0.1:3", true}, {"never", "192.0.2.3", false},
	} {
		f := ClusterConfig{Members: []string{"a=127.0.0.1:1", "b=localhost:2", "c=" + x.third}, TLS: x.setting}
		if got := f.usesTLS(); got != x.want {
			t.Errorf("%+v: got %v", x, got)
		}
	}
}

func TestNoOtherMachineGetsInBeforeTheFirstUserExists(t *testing.T) {
	t.Parallel()
	f := Config{ListenAnywhere: true, FirstUser: FirstUser{Name: "admin"}}
	if f.admitsAnyone() {
		t.Error("--listen-anywhere admits anyone beside --first-user")
	}
}

// The peer port has no limit on wrong secrets.
func TestAShortClusterSecretIsRefused(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(file, []byte("fifteen-letters\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := readSecret(file); err == nil {
		t.Error("a secret of 15 characters is accepted")
	}
}
