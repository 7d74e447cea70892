package main

import (
	"io"
	"net/http"
	"regexp"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/internal/testing/logtest"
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
	b := startBroker(t, t.TempDir(), "", "--http", "127.0.0.1:0")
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

	// The second broker gives up after lockWait. A busy machine may not get both answers in that time.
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
	b := startBroker(t, t.TempDir(), "", "--http", "127.0.0.1:0", "--http-anywhere")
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

// TestAlertsNameCommands: each alert has a command that shows more, and that exists.
func TestAlertsNameCommands(t *testing.T) {
	t.Parallel()
	text := regexp.MustCompile(`\{\{.*?\}\}`).ReplaceAllString(read(t, "../../deploy/prometheus/alerts.yml"), "x")
	alerts := strings.Split(text, "- alert: ")[1:]
	if len(alerts) < 10 {
		t.Fatalf("%d alerts", len(alerts))
	}
	for _, alert := range alerts {
		name, _, _ := strings.Cut(alert, "\n")
		_, line, found := strings.Cut(alert, "command: leasemq ")
		line, _, _ = strings.Cut(line, "\n")
		command, rest, err := (&app{}).rootCommand().Find(strings.Fields(line))
		if err == nil {
			err = command.ParseFlags(rest)
		}
		if err == nil {
			err = command.ValidateArgs(command.Flags().Args())
		}
		if !found || err != nil || command.RunE == nil {
			t.Errorf("%s: leasemq %s: %v", name, line, err)
		}
	}
}
