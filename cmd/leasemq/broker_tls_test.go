package main

import (
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/leasemq/bench"
	"github.com/leasemq/leasemq/internal/config/certificate"
	"github.com/leasemq/leasemq/internal/testing/testdir"
)

// devCertificates makes what `leasemq cert dev` makes, and returns where.
func devCertificates(t *testing.T) string {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "cert")
	if r := leasemq(t, nil, "cert", "dev", dir); r.code != exitOK {
		t.Fatal(r.stderr)
	}
	return dir
}

// securedBroker starts a broker that has only a port with TLS.
func securedBroker(t *testing.T, dir string, args ...string) *bench.Child {
	t.Helper()
	args = append([]string{"--tls-listen", "127.0.0.1:0", "--tls-cert", dir + "/broker.crt", "--tls-key", dir + "/broker.key"}, args...)
	return startBroker(t, testdir.New(t), "none", args...)
}

// What `cert dev` prints works, and so do the variables of the environment; and a client that is not let in is told
// what to do.
func TestCommandsOverTLS(t *testing.T) {
	t.Parallel()
	dir := devCertificates(t)
	addr := securedBroker(t, dir, "--tls-client-ca", dir+"/ca.crt").Addr
	secure := []string{"--addr", addr, "--ca", dir + "/ca.crt", "--cert", dir + "/client.crt", "--cert-key", dir + "/client.key"}
	if r := leasemq(t, nil, append([]string{"send", "--topic", "t", "--key", "k", "hello"}, secure...)...); r.code != exitOK {
		t.Fatal(r.stderr)
	}
	for want, args := range map[string][]string{
		"this port speaks TLS, and the client does not": {"--addr", addr},
		"signed by an untrusted authority":              {"--addr", addr, "--tls"},
		"the broker requires a client certificate":      {"--addr", addr, "--ca", dir + "/ca.crt"},
		"is for other names":                            append(slices.Clone(secure), "--server-name", "elsewhere"),
		"has no CA certificate, but a private key":      {"--addr", addr, "--ca", dir + "/client.key"},
		"--cert-key needs --cert FILE":                  {"--addr", addr, "--cert-key", dir + "/client.key"},
	} {
		r := withoutWaiting(t, append([]string{"topic", "list"}, args...)...)
		if r.code == exitOK || !strings.Contains(r.stderr, want) {
			t.Errorf("%q: exit code %d, %s", args, r.code, r.stderr)
		}
	}
	setenv(t, "LEASEMQ_ADDR", addr)
	setenv(t, "LEASEMQ_CA", dir+"/ca.crt")
	setenv(t, "LEASEMQ_CERT", dir+"/client.crt")
	setenv(t, "LEASEMQ_CERT_KEY", dir+"/client.key")
	if r := leasemq(t, nil, "pop", "--topic", "t", "--group", "g", "--until-empty"); r.stdout != "hello\n" {
		t.Errorf("with the environment: %+v", r)
	}
}

// SIGHUP puts a new certificate into force, and the console needs no port without TLS.
func TestNewCertificateAtSIGHUP(t *testing.T) {
	t.Parallel()
	dir := devCertificates(t)
	b := securedBroker(t, dir, "--http", "127.0.0.1:0")
	old := dir + "/old.crt"
	ca, err := os.ReadFile(dir + "/ca.crt")
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(old, ca, 0o644); err != nil {
		t.Fatal(err)
	}
	if r := leasemq(t, nil, "stats", "--addr", b.Addr, "--ca", old); r.code != exitOK {
		t.Fatal(r.stderr)
	}
	if r := leasemq(t, nil, "cert", "dev", dir); r.code != exitUsage || !strings.Contains(r.stderr, "already exists") {
		t.Errorf("certificates are replaced unasked: %+v", r)
	}
	if r := leasemq(t, nil, "cert", "dev", "--force", dir); r.code != exitOK {
		t.Fatal(r.stderr)
	}
	if err := syscall.Kill(b.PID(), syscall.SIGHUP); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the new certificate is used", func() error {
		if r := leasemq(t, nil, "stats", "--addr", b.Addr, "--ca", dir+"/ca.crt"); r.code != exitOK {
			return errors.New(r.stderr)
		}
		return nil
	})
	if r := leasemq(t, nil, "stats", "--addr", b.Addr, "--ca", old); r.code == exitOK {
		t.Error("the old certificate is still shown")
	}
	found := metricsAt.FindStringSubmatch(b.LastLines())
	if found == nil {
		t.Fatalf("the log does not say where the console is:\n%s", b.LastLines())
	}
	if code, text := getHTTP(t, found[1]+"/api/groups"); code != http.StatusOK {
		t.Errorf("the console: %d %s", code, text)
	}
}

// Settings that do not go together are refused before anything is made.
func TestTLSSettingsThatCannotBe(t *testing.T) {
	t.Parallel()
	dir := devCertificates(t)
	data := filepath.Join(t.TempDir(), "data")
	for want, args := range map[string][]string{
		"need --tls-listen HOST:PORT":                   {"--tls-cert", dir + "/broker.crt"},
		"there would be no port at all":                 {"--listen", "none"},
		"needs --tls-cert FILE and --tls-key FILE":      {"--tls-listen", "127.0.0.1:0"},
		"each needs a port of its own":                  {"--listen", ":7", "--tls-listen", ":7", "--tls-cert", "x", "--tls-key", "x"},
		"does not belong to the certificate":            {"--tls-listen", "127.0.0.1:0", "--tls-cert", dir + "/broker.crt", "--tls-key", dir + "/client.key"},
		"--ca is for commands that connect to a broker": {"--ca", dir + "/ca.crt"},
	} {
		r := leasemq(t, nil, append([]string{"broker", "--data", data}, args...)...)
		if r.code == exitOK || !strings.Contains(r.stderr, want) {
			t.Errorf("%q: exit code %d, %s", args, r.code, r.stderr)
		}
	}
	if _, err := os.Stat(data); err == nil {
		t.Error("a data directory was made")
	}
	setenv(t, "LEASEMQ_CA", dir+"/missing")
	if r := leasemq(t, nil, "version"); r.code != exitOK {
		t.Errorf("a command that does not connect needs the files: %s", r.stderr)
	}
}

func TestCheckFindsAnExpiredCertificate(t *testing.T) {
	t.Parallel()
	authority, err := certificate.NewAuthority("test", time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	pair, err := authority.Broker("broker", []string{"localhost"}, -time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	both := writeConfig(t, string(pair.Certificate)+string(pair.Key))
	fails(t, exitUsage, "has expired", "config", "check", writeConfig(t, "tls-listen: 127.0.0.1:0\ntls-cert: "+both+"\ntls-key: "+both+"\n"))
}

// brokerOfUser starts a broker with TLS and one user, whose password is s3cret. Commands connect to it with a
// certificate that names ada.
func brokerOfUser(t *testing.T, user string) *bench.Child {
	t.Helper()
	dir := t.TempDir()
	if r := leasemq(t, nil, "cert", "dev", dir, "--user", "ada"); r.code != exitOK {
		t.Fatal(r.stderr)
	}
	b := securedBroker(t, dir, "--tls-client-ca", dir+"/ca.crt", "--fsync", "interval")
	setenv(t, "LEASEMQ_CA", dir+"/ca.crt")
	setenv(t, "LEASEMQ_CERT", dir+"/client.crt")
	setenv(t, "LEASEMQ_CERT_KEY", dir+"/client.key")
	at(t, b, "s3cret", "user", "add", user, "--password-file", "-")
	return b
}

func TestCommandsLogInByCertificate(t *testing.T) {
	t.Parallel()
	b := brokerOfUser(t, "ada")
	at(t, b, "", "topic", "create", "orders")
	at(t, b, "", strings.Fields("bench send --rate 100 --duration 100ms")...)

	b = brokerOfUser(t, "bill")
	r := leasemq(t, nil, "topic", "list", "--addr", b.Addr)
	if r.code != exitError || !strings.Contains(r.stderr, "its common name must be the name of a user") {
		t.Errorf("a certificate of nobody: %+v", r)
	}
}
