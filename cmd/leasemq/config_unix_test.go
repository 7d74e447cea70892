//go:build unix

package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/internal/testing/testdir"
)

// TestConfigCheckLooksBehindTheSettings: what would keep a broker from starting is found before, also by root for the user
// who runs it.
func TestConfigCheckLooksBehindTheSettings(t *testing.T) {
	t.Parallel()
	dir := devCertificates(t)
	data := filepath.Join(dir, "data")
	if err := os.Mkdir(data, 0o750); err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(dir, "leasemq.yaml")
	check := func(settings, want string) {
		t.Helper()
		if err := os.WriteFile(file, []byte("data: "+data+"\n"+settings), 0o644); err != nil {
			t.Fatal(err)
		}
		r := leasemq(t, nil, "config", "check", file)
		if want == "" && r.code != exitOK || want != "" && (r.code != exitUsage || !strings.Contains(r.stderr, want)) {
			t.Errorf("%s: exit code %d, %s", settings, r.code, r.stderr)
		}
	}
	check("listen: 0.0.0.0:7650\n", "leasemq.yaml:2: invalid value \"0.0.0.0:7650\" for listen: --listen 0.0.0.0:7650: 0.0.0.0 is not an address of the loopback")
	check("http: 127.0.0.1:7652\nmetrics-token-file: "+dir+"/missing\n", "missing: no such file")
	secured := "tls-listen: 0.0.0.0:7651\ntls-cert: " + dir + "/broker.crt\ntls-key: " + dir + "/broker.key\n"
	check(secured, "")
	if os.Geteuid() != 0 {
		t.Skip("only root can give a directory to another user")
	}
	const user, group = 54321, 54322
	if err := os.Chown(data, user, group); err != nil {
		t.Fatal(err)
	}
	check(secured, dir+"/broker.key cannot be read by the user 54321")
	if err := os.Chown(dir, 0, group); err != nil {
		t.Fatal(err)
	}
	if r := leasemq(t, nil, "cert", "dev", "--force", dir); r.code != exitOK {
		t.Fatal(r.stderr)
	}
	check(secured, "")
	if info, err := os.Stat(dir + "/client.key"); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("the client's key is readable, too: %v, %v", info, err)
	}
}

func TestRootLeavesNoFilesInTheDataDirectoryOfAnotherUser(t *testing.T) {
	t.Parallel()
	if os.Geteuid() != 0 {
		t.Skip("only root can give a directory to another user")
	}
	const user = 54321
	data := testdir.New(t)
	if err := os.Chown(data, user, user); err != nil {
		t.Fatal(err)
	}
	fails(t, exitUsage, "sudo -u '#54321'", "broker", "--data", data, "--listen", "127.0.0.1:0")
	fails(t, exitUsage, "sudo -u '#54321'", "standby", "--data", data, "--addr", "127.0.0.1:1")
	if files, err := os.ReadDir(data); err != nil || len(files) > 0 {
		t.Errorf("the directory has %v, %v", files, err)
	}

	// A container that has always run as root keeps working on a volume of the host's user.
	if err := os.WriteFile(data+"/LOCK", nil, 0o600); err != nil {
		t.Fatal(err)
	}
	startBroker(t, data, "")
}
