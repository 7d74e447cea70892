package main

import (
	"bufio"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/bench"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/internal/testing/testwait"
)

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
	b := startBroker(t, t.TempDir(), "", "--api", "127.0.0.1:0", "--api-tls", "--tls-cert", dir+"/broker.crt", "--tls-key", dir+"/broker.key")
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
	b := startBroker(t, t.TempDir(), "", "--api", "127.0.0.1:0", "--http", "127.0.0.1:0")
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

func TestAPIRequiresAClientCertificateOnlyIfToldTo(t *testing.T) {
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
	for _, setting := range []string{"--api-client-cert required", "--api-client-cert none --tls-listen 127.0.0.1:0", "--tls-listen 127.0.0.1:0"} {
		b := startBroker(t, t.TempDir(), "", append(strings.Fields(setting), "--api", "127.0.0.1:0", "--api-tls",
			"--tls-cert", dir+"/broker.crt", "--tls-key", dir+"/broker.key", "--tls-client-ca", dir+"/ca.crt")...)
		url, _ := apiOf(t, b)
		url += "/v1/topics/jobs/messages?create=true"
		if code, text, err := post(with, url, "x"); code != http.StatusCreated {
			t.Errorf("%s, with a certificate: %d %s %v", setting, code, text, err)
		}
		if code, _, err := post(without, url, "x"); (code == http.StatusCreated) == strings.Contains(setting, "required") {
			t.Errorf("%s, without a certificate: %d %v", setting, code, err)
		}
		if strings.Contains(b.LastLines(), "without a client certificate") == strings.Contains(setting, "--api-client-cert") {
			t.Errorf("%s: the warning is wrong:\n%s", setting, b.LastLines())
		}
	}
}
