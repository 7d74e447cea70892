package main

import (
	"bufio"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/leasemq/leasemq/bench"
	"github.com/leasemq/leasemq/internal/testing/logtest"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/internal/testing/testwait"
)

// metricsAt finds where a broker says that its metrics are.
var metricsAt = regexp.MustCompile(`metrics at (https?://127\.0\.0\.1:\d+)/metrics`)

func getHTTP(t *testing.T, url string) (code int, body string) {
	t.Helper()
	code, body, err := tryHTTP(url)
	if err != nil {
		t.Fatal(err)
	}
	return code, body
}

func tryHTTP(url string) (code int, body string, err error) {
	r, err := (&http.Client{Timeout: patience}).Get(url)
	if err != nil {
		return 0, "", err
	}
	defer r.Body.Close()
	b, err := io.ReadAll(r.Body)
	return r.StatusCode, string(b), err
}

// TestHTTPPort: a broker answers there, and one that cannot begin yet says so. It waits for the directory, which
// another one has; a long log takes as long.
func TestHTTPPort(t *testing.T) {
	t.Parallel()
	b := startBroker(t, testdir.New(t), "", "--http", "127.0.0.1:0")
	found := metricsAt.FindStringSubmatch(b.LastLines())
	if found == nil {
		t.Fatalf("the log does not say where the metrics are:\n%s", b.LastLines())
	}
	at(t, b, "one\ntwo\n", "send", "--topic", "t")
	if code, text := getHTTP(t, found[1]+"/metrics"); code != http.StatusOK || !strings.Contains(text, "\nleasemq_messages_sent_total 2\n") {
		t.Errorf("%d %s", code, text)
	}
	if code, text := getHTTP(t, found[1]+"/readyz"); code != http.StatusOK || text != "ready\n" {
		t.Errorf("%d %s", code, text)
	}

	if code, text := getHTTP(t, found[1]+"/api/groups"); code != http.StatusOK || !strings.Contains(text, `"messages_sent":"2"`) {
		t.Errorf("the console: %d %s", code, text)
	}

	// The second broker gives up after server.LockWait. A busy machine may not get both answers in that time.
	setenv(t, "GOGC", "100") // so that the broker leaves the collector of this process alone
	eventually(t, "the answers of a broker that waits", func() error {
		var log logtest.Buffer
		ended := make(chan int, 1)
		go func() {
			args := []string{"broker", "--data", b.Dir, "--listen", "127.0.0.1:0", "--http", reservedAddr(t)}
			ended <- run(within(t), t, args, nil, io.Discard, &log)
		}()
		defer func() {
			if code := <-ended; code == exitOK {
				t.Error("two brokers had one directory")
			}
		}()
		awaitText(t, "\n", log.String)
		first, _, _ := strings.Cut(log.String(), "\n")
		if found = metricsAt.FindStringSubmatch(first); found == nil {
			t.Fatalf("the first line is %s", first)
		}
		code, text, err := tryHTTP(found[1] + "/readyz")
		if err != nil {
			return err
		}
		if code != http.StatusServiceUnavailable || !strings.HasPrefix(text, "recovering: ") {
			t.Errorf("%d %s", code, text)
		}
		code, text, err = tryHTTP(found[1] + "/metrics")
		if err == nil && (code != http.StatusOK || !strings.Contains(text, `leasemq_state{state="recovering"} 1`)) {
			t.Errorf("%d %s", code, text)
		}
		return err
	})
}

// TestNoConsoleForOtherMachines: nobody logs in to the console.
func TestNoConsoleForOtherMachines(t *testing.T) {
	t.Parallel()
	b := startBroker(t, testdir.New(t), "", "--http", "127.0.0.1:0", "--http-anywhere")
	found := metricsAt.FindStringSubmatch(b.LastLines())
	if found == nil {
		t.Fatalf("the log does not say where the metrics are:\n%s", b.LastLines())
	}
	if code, text := getHTTP(t, found[1]+"/api/groups"); code != http.StatusNotFound {
		t.Errorf("%d %s", code, text)
	}
}

func TestHTTPPortRefused(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	for _, x := range []struct{ flags, says string }{
		{"--http 0.0.0.0:0", "0.0.0.0 is not an address of the loopback"},
		{"--http :0", "every address of this machine"},
		{"--http [::]:0", ":: is not an address of the loopback"},
		{"--http 127.0.0.1", "an address like 127.0.0.1:7652 is needed"},
		{"--http 127.0.0.1:", "an address like 127.0.0.1:7652 is needed"},
		{"--http 127.0.0.1:http-port", "an address like 127.0.0.1:7652 is needed"},
		{"--http-anywhere", "--http-anywhere needs --http"},
		{"--metrics-token-file x", "--metrics-token-file needs --http"},
		{"--http-tls", "--http-tls needs --http"},
		{"--http 0.0.0.0:0 --http-tls", "--http-tls needs --tls-cert FILE and --tls-key FILE"},
		{"--http 127.0.0.1:0 --tls-cert x", "--tls-client-ca need --tls-listen"},
		{"--http 127.0.0.1:0 --http-tls --tls-cert x --tls-key x --tls-client-ca x", "--tls-client-ca needs --tls-listen"},
		{"--http 127.0.0.1:7 --profile 127.0.0.1:7", "--http and --profile are both 127.0.0.1:7"},
	} {
		r := leasemq(t, nil, append([]string{"broker", "--data", dir + "/new", "--listen", "127.0.0.1:0"}, strings.Fields(x.flags)...)...)
		if r.code != exitUsage || !strings.Contains(r.stderr, x.says) {
			t.Errorf("%s: exit code %d, %s", x.flags, r.code, r.stderr)
		}
	}
	r := leasemq(t, nil, "broker", "--data", dir+"/new", "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0", "--metrics-token-file", dir+"/missing")
	if r.code != exitError || !strings.Contains(r.stderr, "--metrics-token-file: open ") {
		t.Errorf("without its file: exit code %d, %s", r.code, r.stderr)
	}
	if r := leasemq(t, nil, "log", "verify", "--data", dir+"/new"); r.code == exitOK {
		t.Error("a refused start has made a directory")
	}
}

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
	b := startBroker(t, testdir.New(t), "", "--http", "127.0.0.1:0", "--http-tls", "--tls-cert", dir+"/broker.crt", "--tls-key", dir+"/broker.key", "--metrics-token-file", token)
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

var apiAt = regexp.MustCompile(`HTTP API at (https?://127\.0\.0\.1:\d+)" max_connections=(\d+)`)

// apiOf returns the URL and the connection limit that a broker has logged for its API.
func apiOf(t *testing.T, b *bench.Child) (url string, maxConnections int) {
	t.Helper()
	found := apiAt.FindStringSubmatch(b.LastLines())
	if found == nil {
		t.Fatalf("the log does not say where the API is:\n%s", b.LastLines())
	}
	maxConnections, _ = strconv.Atoi(found[2])
	return found[1], maxConnections
}

func post(c *http.Client, url, body string) (code int, text string, err error) {
	r, err := c.Post(url, "text/plain", strings.NewReader(body))
	if err != nil {
		return 0, "", err
	}
	defer r.Body.Close()
	all, err := io.ReadAll(r.Body)
	return r.StatusCode, string(all), err
}

func TestAPIOverTLSUntilShutdown(t *testing.T) {
	t.Parallel()
	dir := devCertificates(t)
	b := startBroker(t, testdir.New(t), "", "--api", "127.0.0.1:0", "--api-tls", "--tls-cert", dir+"/broker.crt", "--tls-key", dir+"/broker.key")
	url, _ := apiOf(t, b)
	caller, send := trusting(t, dir+"/ca.crt"), url+"/v1/topics/jobs/messages?create=true"
	if code, text, err := post(caller, strings.Replace(send, "https", "http", 1), "x"); code != http.StatusBadRequest {
		t.Errorf("without TLS: %d %s %v", code, text, err)
	}

	answered := make(chan string, 1)
	go func() { answered <- fmt.Sprint(post(caller, send+"&wait=5m", "x")) }()
	c := dial(t, b)
	testwait.Until(t, "the request waits", func() bool { return statOf(t, c, "waits_parked") == 1 })
	c.Close()
	if err := b.Stop(patience); err != nil {
		t.Fatal(err, b.LastLines())
	}
	if got := <-answered; !strings.HasPrefix(got, "202") || !strings.Contains(got, `"state":"ready"`) {
		t.Errorf("the waiting request got %s", got)
	}
}

func TestAPISettingsRefused(t *testing.T) {
	t.Parallel()
	for flags, says := range map[string]string{
		"--api 0.0.0.0:0":            "For other machines use --api-tls",
		"--api :0":                   "every address of this machine",
		"--api 7653":                 "an address like 127.0.0.1:7653 is needed",
		"--api-client-cert required": "needs --api-tls and --tls-client-ca",
		"--api 127.0.0.1:0 --trusted-proxy nginx": "neither an IP address",
		"--api-tls":                            "--api-tls needs --api",
		"--api 0.0.0.0:0 --api-tls":            "--api-tls needs --tls-cert FILE",
		"--api 127.0.0.1:7 --http 127.0.0.1:7": "--http and --api are both",
	} {
		fails(t, exitUsage, says, append([]string{"broker", "--data", t.TempDir(), "--listen", "127.0.0.1:0"}, strings.Fields(flags)...)...)
	}
	for _, text := range []string{"api: 0.0.0.0:7653\nlisten-anywhere: true\n", "api: 127.0.0.1:7653\nhttp-host: mq.example.com\n"} {
		if r := leasemq(t, nil, "config", "check", "--config", writeConfig(t, text)); r.code != exitOK {
			t.Errorf("%s: %s", text, r.stderr)
		}
	}
}

func TestHealthWhileThousandsWait(t *testing.T) {
	testsize.NeedLong(t, "it opens 5,000 connections")
	const waiters = 5000
	b := startBroker(t, testdir.New(t), "", "--api", "127.0.0.1:0", "--http", "127.0.0.1:0")
	url, limit := apiOf(t, b)
	if limit <= waiters {
		t.Skipf("the limit on open files allows only %d connections", limit)
	}
	health := metricsAt.FindStringSubmatch(b.LastLines())[1] + "/healthz"
	conns := make([]net.Conn, waiters)
	for i := range conns {
		conn, err := net.Dial("tcp", strings.TrimPrefix(url, "http://"))
		if err != nil {
			t.Fatal(i, err)
		}
		defer conn.Close()
		fmt.Fprintf(conn, "POST /v1/topics/jobs/messages?create=true&wait=5m HTTP/1.1\r\nHost: localhost\r\nContent-Length: 4\r\n\r\n%04d", i)
		conns[i] = conn
	}
	c := dial(t, b)
	testwait.Until(t, "all requests wait", func() bool { return statOf(t, c, "waits_parked") == waiters })
	if code, text := getHTTP(t, health); code != http.StatusOK {
		t.Errorf("/healthz: %d %s", code, text)
	}

	defer answerJobs(t, c)()
	for i, conn := range conns {
		r, err := http.ReadResponse(bufio.NewReader(conn), nil)
		if err != nil {
			t.Fatal(i, err)
		}
		if result, err := io.ReadAll(r.Body); string(result) != fmt.Sprintf("\x1b%04d", i) {
			t.Fatalf("request %d got %d %q, %v", i, r.StatusCode, result, err)
		}
	}
}

func TestAPIRequiresAClientCertificateUnlessToldNotTo(t *testing.T) {
	t.Parallel()
	dir := t.TempDir() + "/cert"
	if r := leasemq(t, strings.NewReader(""), "cert", "dev", dir, "--user", "ada"); r.code != exitOK {
		t.Fatal(r.stderr)
	}
	pair, err := tls.LoadX509KeyPair(dir+"/client.crt", dir+"/client.key")
	if err != nil {
		t.Fatal(err)
	}
	without, with := trusting(t, dir+"/ca.crt"), trusting(t, dir+"/ca.crt")
	with.Transport.(*http.Transport).TLSClientConfig.Certificates = []tls.Certificate{pair}
	for _, setting := range []string{"--api-client-cert required", "--api-client-cert none --tls-listen 127.0.0.1:0", ""} {
		b := startBroker(t, testdir.New(t), "", append(strings.Fields(setting), "--api", "127.0.0.1:0", "--api-tls",
			"--tls-cert", dir+"/broker.crt", "--tls-key", dir+"/broker.key", "--tls-client-ca", dir+"/ca.crt")...)
		url, _ := apiOf(t, b)
		url += "/v1/topics/jobs/messages?create=true"
		if code, text, err := post(with, url, "x"); code != http.StatusCreated {
			t.Errorf("%s, with a certificate: %d %s %v", setting, code, text, err)
		}
		if code, _, err := post(without, url, "x"); (code == http.StatusCreated) != strings.Contains(setting, "none") {
			t.Errorf("%s, without a certificate: %d %v", setting, code, err)
		}
	}
}

func TestAProxyOnTheSameMachineOpensNothingWithoutUsers(t *testing.T) {
	t.Parallel()
	b := startBroker(t, testdir.New(t), "", "--http", "127.0.0.1:0", "--api", "127.0.0.1:0", "--http-host", "mq.example")
	api, _ := apiOf(t, b)
	page := metricsAt.FindStringSubmatch(b.LastLines())[1]
	for _, x := range []struct {
		method, url   string
		local, remote int
	}{
		{"POST", api + "/v1/topics/jobs/messages?create=true", http.StatusCreated, http.StatusUnauthorized},
		{"GET", page + "/api/groups", http.StatusOK, http.StatusUnauthorized},
		{"GET", page + "/metrics", http.StatusOK, http.StatusForbidden},
	} {
		for way, change := range map[string]func(*http.Request){
			"directly":            func(*http.Request) {},
			"under a public name": func(r *http.Request) { r.Host = "mq.example" },
			"forwarded":           func(r *http.Request) { r.Header.Set("X-Forwarded-For", "192.0.2.7") },
		} {
			r, _ := http.NewRequestWithContext(t.Context(), x.method, x.url, strings.NewReader("x"))
			change(r)
			answer, err := http.DefaultClient.Do(r)
			if err != nil {
				t.Fatal(err)
			}
			answer.Body.Close()
			want := x.remote
			if way == "directly" {
				want = x.local
			}
			if answer.StatusCode != want {
				t.Errorf("%s %s, %s: got %d, want %d", x.method, x.url, way, answer.StatusCode, want)
			}
		}
	}
}

func TestATrustedProxyThatAddsNoHeaderOpensNothingWithoutUsers(t *testing.T) {
	t.Parallel()
	b := startBroker(t, testdir.New(t), "", "--http", "127.0.0.1:0", "--api", "127.0.0.1:0", "--trusted-proxy", "127.0.0.1")
	api, _ := apiOf(t, b)
	if code, text, err := post(http.DefaultClient, api+"/v1/topics/jobs/messages?create=true", "x"); code != http.StatusUnauthorized {
		t.Errorf("a send got %d %s, %v", code, text, err)
	}
	page := metricsAt.FindStringSubmatch(b.LastLines())[1]
	for path, want := range map[string]int{
		"/api/groups": http.StatusUnauthorized, "/metrics": http.StatusForbidden, "/readyz": http.StatusOK,
	} {
		if code, text := getHTTP(t, page+path); code != want {
			t.Errorf("%s: got %d %.100s, want %d", path, code, text, want)
		}
	}
}
