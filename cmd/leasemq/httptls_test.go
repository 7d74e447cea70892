package main

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// trusting is a client that trusts one authority.
func trusting(t *testing.T, ca string) *http.Client {
	t.Helper()
	trusted := x509.NewCertPool()
	if !trusted.AppendCertsFromPEM([]byte(read(t, ca))) {
		t.Fatal("no certificate")
	}
	return &http.Client{Timeout: patience, Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: trusted}, DisableKeepAlives: true}}
}

// TestHTTPS: with --http-tls the port has the broker's certificate, also a new one, and needs no port of the broker with
// TLS. Visitors need no certificate.
func TestHTTPS(t *testing.T) {
	t.Parallel()
	dir := devCertificates(t)
	token := filepath.Join(dir, "token")
	if err := os.WriteFile(token, []byte("t0ken\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	b := startBroker(t, t.TempDir(), "", "--http", "127.0.0.1:0", "--http-tls", "--tls-cert", dir+"/broker.crt", "--tls-key", dir+"/broker.key", "--metrics-token-file", token)
	found := metricsAt.FindStringSubmatch(b.LastLines())
	if found == nil || !strings.HasPrefix(found[1], "https://") {
		t.Fatalf("the log does not say where the metrics are:\n%s", b.LastLines())
	}
	get := func(c *http.Client, url, bearer string) (code int, body string) {
		t.Helper()
		r, err := http.NewRequest(http.MethodGet, url, nil)
		if err != nil {
			t.Fatal(err)
		}
		r.Header.Set("Authorization", "Bearer "+bearer)
		answer, err := c.Do(r)
		if err != nil {
			return 0, err.Error()
		}
		defer answer.Body.Close()
		text, err := io.ReadAll(answer.Body)
		if err != nil {
			t.Fatal(err)
		}
		return answer.StatusCode, string(text)
	}
	visitor := trusting(t, dir+"/ca.crt")
	for path, want := range map[string]string{"/": "<title>leasemq</title>", "/api/groups": `"messages_sent":"0"`, "/metrics": "\nleasemq_messages_sent_total 0\n", "/readyz": "ready\n"} {
		if code, text := get(visitor, found[1]+path, "t0ken"); code != http.StatusOK || !strings.Contains(text, want) {
			t.Errorf("%s: %d %s", path, code, text)
		}
	}
	if code, text := get(visitor, found[1]+"/metrics", "guess"); code != http.StatusUnauthorized {
		t.Errorf("metrics with a wrong token: %d %s", code, text)
	}
	if r := leasemq(t, nil, "health", "--http-tls", "--http", strings.TrimPrefix(found[1], "https://")); r.code != exitOK || r.stdout != "ready\n" && r.stdout != "ok\n" {
		t.Errorf("health: %+v", r)
	}
	fails(t, exitError, "try --http-tls", "health", "--http", strings.TrimPrefix(found[1], "https://"))

	if r := leasemq(t, nil, "cert", "dev", "--force", dir); r.code != exitOK {
		t.Fatal(r.stderr)
	}
	if err := syscall.Kill(b.PID(), syscall.SIGHUP); err != nil {
		t.Fatal(err)
	}
	renewed := trusting(t, dir+"/ca.crt")
	eventually(t, "the new certificate is used", func() error {
		if code, text := get(renewed, found[1]+"/healthz", ""); code != http.StatusOK {
			return errors.New(text)
		}
		return nil
	})
	if code, _ := get(visitor, found[1]+"/healthz", ""); code != 0 {
		t.Error("the old certificate is still shown")
	}
}
