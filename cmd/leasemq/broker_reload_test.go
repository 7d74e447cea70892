package main

import (
	"bufio"
	"errors"
	"net/http"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/leasemq/bench"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/testing/logtest"
	"github.com/leasemq/leasemq/internal/testing/testdir"
)

// awaitLine reads a log until a line has all of words.
func awaitLine(t *testing.T, log *bufio.Reader, words ...string) string {
	t.Helper()
	for {
		line, err := log.ReadString('\n')
		if err != nil {
			t.Fatalf("%v before a line with %q", err, words)
		}
		has := 0
		for _, word := range words {
			if strings.Contains(line, word) {
				has++
			}
		}
		if has == len(words) {
			return line
		}
	}
}

// TestHangupReadsTheConfigurationAgain: what can change does at once, the rest is named, and a file with a mistake or
// without a file changes nothing. The broker never ends by it.
func TestHangupReadsTheConfigurationAgain(t *testing.T) {
	t.Parallel()
	file := writeConfig(t, "limit:\n  topics: 5\n")
	c, log, _, addr := loggingBroker(t, "--config", file)
	late := time.AfterFunc(patience, func() { c.Process.Kill() }) // which ends the log
	defer late.Stop()
	b := &bench.Child{Addr: addr}
	reload := func(config string) {
		t.Helper()
		if err := os.WriteFile(file, []byte(config), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := c.Process.Signal(syscall.SIGHUP); err != nil {
			t.Fatal(err)
		}
	}
	limits := func(want float64) {
		t.Helper()
		if got := object(t, at(t, b, "", "stats", "-o", "json").stdout)["limit_topics"]; got != want {
			t.Errorf("limit_topics is %v, want %v", got, want)
		}
	}
	limits(5)
	reload("limit:\n  topics: 6\nretention: 5h\nhttp: 127.0.0.1:0\n")
	awaitLine(t, log, "level=INFO", "configuration read again", file, `changed="limit=topics=6 retention=5h0m0s"`)
	awaitLine(t, log, "level=WARN", "at the next start", "settings=http\n")
	limits(6)

	reload("limit:\n  topics: 7\nretention: 5\na:\nb:\nc:\nd:\ne:\nf:\ng:\n")
	awaitLine(t, log, "level=ERROR", file+":3", "a duration like")
	awaitLine(t, log, "level=ERROR", file+":10", "unknown key") // however many there are
	awaitLine(t, log, "level=ERROR", "the configuration is not changed", "mistakes=8")
	limits(6)
	if err := os.Remove(file); err != nil {
		t.Fatal(err)
	}
	if err := c.Process.Signal(syscall.SIGHUP); err != nil {
		t.Fatal(err)
	}
	awaitLine(t, log, "level=ERROR", file, "no such file")
	limits(6)

	reload("log-format: json\nlog-level: debug\n") // and the default limit again
	awaitLine(t, log, `"msg":"configuration read again"`, `log-level=debug`)
	limits(10_000)
	connectWrongly(t, addr, 10)
	for range 10 { // else some are only counted
		awaitLine(t, log, `"level":`, "BAD_FRAME")
	}
	if err := c.Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	awaitLine(t, log, `"msg":"stopped cleanly"`)
	if err := c.Wait(); err != nil {
		t.Error(err)
	}
}

// TestReloadUnderLoad: nothing that clients do fails meanwhile. With -race the broker is built with it, too, and ends
// with an error if it found something.
func TestReloadUnderLoad(t *testing.T) {
	t.Parallel()
	file := writeConfig(t, "")
	c, log, _, addr := loggingBroker(t, "--config", file)
	late := time.AfterFunc(patience, func() { c.Process.Kill() }) // which ends the log
	defer late.Stop()
	conn := dial(t, &bench.Child{Addr: addr})
	at(t, &bench.Child{Addr: addr}, "", "topic", "create", "t")
	s, err := conn.Register(within(t), "g", client.RegisterOptions{Create: true})
	if err != nil {
		t.Fatal(err)
	}
	stop, ended := make(chan struct{}), make(chan error, 1)
	go func() {
		producer := conn.Producer(client.ProducerOptions{})
		for {
			select {
			case <-stop:
				ended <- nil
				return
			default:
			}
			if _, err := producer.Send(within(t), &client.Message{Topic: "t", Body: []byte("x")}); err != nil {
				ended <- err
				return
			}
			batch, err := s.Pop(within(t), client.PopOptions{Topic: "t"})
			if err == nil && len(batch.Deliveries) > 0 {
				_, err = s.Ack(within(t), batch.Deliveries...)
			}
			if err != nil {
				ended <- err
				return
			}
		}
	}()
	for i := range 20 {
		config := []string{
			"retention: 1s\nlimit:\n  unsettled: 1000\n  unread: 20M\nwatermark: 100\nsnapshot-every: 1MiB\nlog-level: debug\n",
			"retention: 5h\nlimit:\n  unsettled: 2000\n  unread: 30M\nwatermark: 0\nlog-format: json\n",
		}[i%2]
		if err := os.WriteFile(file, []byte(config), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := c.Process.Signal(syscall.SIGHUP); err != nil {
			t.Fatal(err)
		}
		awaitStat(t, conn, "limit_unsettled", []uint64{1000, 2000}[i%2]) // the log has only the first lines of a kind
	}
	close(stop)
	if err := <-ended; err != nil {
		t.Errorf("a call failed: %v", err)
	}
	if err := c.Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	awaitLine(t, log, "stopped cleanly")
	if err := c.Wait(); err != nil {
		t.Error(err)
	}
}

// TestBrokersOfToolsHaveNoSettingsOfTheMachine: demo and bench start brokers that are not this machine's own one.
func TestBrokersOfToolsHaveNoSettingsOfTheMachine(t *testing.T) {
	t.Setenv("LEASEMQ_RETENTION", "a mistake")
	t.Setenv(configEnv, writeConfig(t, "another: mistake\n"))
	b := startBroker(t, testdir.New(t), "")
	if log := b.LastLines(); strings.Contains(log, "configuration read") {
		t.Errorf("the broker has read a configuration:\n%s", log)
	}
}

func TestHangupReadsTheMetricsTokenAgain(t *testing.T) {
	t.Parallel()
	token := writeConfig(t, "old\n")
	var log logtest.Buffer
	b, err := tryBroker(t, bench.ChildOptions{Dir: t.TempDir(), Log: &log, Args: []string{
		"--config", writeConfig(t, "http: 127.0.0.1:0\n"), "--metrics-token-file", token,
	}})
	if err != nil {
		t.Fatal(err)
	}
	url := metricsAt.FindStringSubmatch(log.Take())[1] + "/metrics"
	for _, content := range []string{"new\n", ""} { // an empty file changes nothing
		if err := errors.Join(os.WriteFile(token, []byte(content), 0o600), syscall.Kill(b.PID(), syscall.SIGHUP)); err != nil {
			t.Fatal(err)
		}
		awaitText(t, "configuration read again", log.Take)
		for bearer, want := range map[string]int{"old": http.StatusUnauthorized, "new": http.StatusOK} {
			request, _ := http.NewRequestWithContext(within(t), http.MethodGet, url, nil)
			request.Header.Set("Authorization", "Bearer "+bearer)
			answer, err := http.DefaultClient.Do(request)
			if err != nil {
				t.Fatal(err)
			}
			answer.Body.Close()
			if answer.StatusCode != want {
				t.Errorf("the file has %q, and %q gets %s", content, bearer, answer.Status)
			}
		}
	}
}
