package main

import (
	"bufio"
	"io"
	"net"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/leasemq/leasemq/bench"
)

// loggingBroker starts a broker whose log the test reads itself, and returns its address.
func loggingBroker(t *testing.T, args ...string) (*exec.Cmd, *bufio.Reader, io.Closer, string) {
	t.Helper()
	program, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	c := exec.Command(program, slices.Concat([]string{"broker", "--listen", "127.0.0.1:0", "--data", t.TempDir()}, quickStartFlags, args)...)
	log, err := c.StderrPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		c.Process.Kill()
		c.Wait()
	})
	lines := bufio.NewReader(log)
	for {
		line, err := lines.ReadString('\n')
		if err != nil {
			t.Fatalf("the broker does not start: %v", err)
		}
		if _, addr, found := strings.Cut(line, "listening on "); found {
			return c, lines, log, addr[:strings.IndexByte(addr, '"')]
		}
	}
}

// connectWrongly makes n connections that do not speak the protocol, and waits for the answer of each.
func connectWrongly(t *testing.T, addr string, n int) {
	t.Helper()
	for range n {
		c, err := net.Dial("tcp", addr)
		if err != nil {
			t.Fatal(err)
		}
		io.WriteString(c, "GET /health HTTP/1.1\r\n\r\n")
		if _, err := io.ReadFull(c, make([]byte, 10)); err != nil {
			t.Fatal(err)
		}
		c.Close()
	}
}

func TestBrokerOutlivesTheReaderOfItsLog(t *testing.T) {
	t.Parallel()
	c, _, log, addr := loggingBroker(t)
	log.Close()
	if err := c.Process.Signal(syscall.SIGHUP); err != nil {
		t.Fatal(err)
	}
	connectWrongly(t, addr, 2)
	b := &bench.Child{Addr: addr}
	at(t, b, "x\n", "send", "--topic", "t")
	if err := c.Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	if err := c.Wait(); err != nil {
		t.Errorf("the broker ended with %v", err)
	}
}

// A pipe that nobody reads holds 64 KiB.
func TestBrokerDoesNotWaitForTheReaderOfItsLog(t *testing.T) {
	t.Parallel()
	c, log, _, addr := loggingBroker(t, "--log-level", "debug")
	const connections = 1000
	connectWrongly(t, addr, connections)
	b := &bench.Child{Addr: addr}
	at(t, b, "x\n", "send", "--topic", "t")
	if err := c.Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	rest, err := io.ReadAll(log)
	if err != nil {
		t.Fatal(err)
	}
	if n := strings.Count(string(rest), "BAD_FRAME"); n != connections {
		t.Errorf("%d lines about %d connections", n, connections)
	}
	if !strings.HasSuffix(string(rest), "msg=\"stopped cleanly\"\n") {
		t.Errorf("the log ends with %q", rest[max(0, len(rest)-200):])
	}
}

func TestBurstOfBrokenConnectionsTakesFewLines(t *testing.T) {
	t.Parallel()
	c, log, _, addr := loggingBroker(t)
	connectWrongly(t, addr, 100)
	if err := c.Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	rest, err := io.ReadAll(log)
	if err != nil {
		t.Fatal(err)
	}
	summarized := 0 // a slow burst is summarized in several lines
	for line := range strings.Lines(string(rest)) {
		if _, times, ok := strings.Cut(strings.TrimSpace(line), " times="); ok && strings.Contains(line, "BAD_FRAME") {
			n, _ := strconv.Atoi(times)
			summarized += n
		}
	}
	if n := strings.Count(string(rest), "BAD_FRAME"); n > 10 || summarized != 95 {
		t.Errorf("%d lines about 100 connections:\n%s", n, rest)
	}
}
