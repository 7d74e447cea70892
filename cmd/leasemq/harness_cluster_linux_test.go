package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/leasemq/leasemq/bench"
	"github.com/leasemq/leasemq/internal/testing/testdir"
)

// testNode is a node of a cluster in a process of its own.
type testNode struct {
	*bench.Child
	dir, config, plain, secured, web, api string

	console string // only where a test has configured it
}

type testCluster map[string]*testNode

func (n *testNode) start(t *testing.T) {
	t.Helper()
	n.Child = startBroker(t, n.dir, n.plain, "--config", n.config)
}

func (n *testNode) awaitHTTP(t *testing.T, path string, code int, says string) {
	t.Helper()
	eventually(t, "GET "+path, func() error {
		if got, body := getHTTP(t, "http://"+n.web+path); got != code || !strings.Contains(body, says) {
			return fmt.Errorf("%d %.200s", got, body)
		}
		return nil
	})
}

// startCluster starts three nodes from configuration files, with the certificates in certs.
func startCluster(t *testing.T, certs string, settings ...string) testCluster {
	t.Helper()
	secret := writeSecret(t, "0123456789abcdef")
	members := fmt.Sprintf("[a=%s, b=%s, c=%s]", reservedAddr(t), reservedAddr(t), reservedAddr(t))
	nodes := testCluster{}
	for _, name := range []string{"a", "b", "c"} {
		n := &testNode{dir: testdir.New(t), plain: reservedAddr(t), secured: reservedAddr(t), web: reservedAddr(t), api: reservedAddr(t)}
		n.config = writeConfig(t, fmt.Sprintf("node: %s\ncluster: %s\ncluster-secret-file: %s\nhttp: %s\ntls-listen: %s\n"+
			"tls-cert: %[6]s/broker.crt\ntls-key: %[6]s/broker.key\ntls-client-ca: %[6]s/ca.crt\napi: %s\n",
			name, members, secret, n.web, n.secured, certs, n.api)+strings.Join(settings, "\n"))
		n.start(t)
		nodes[name] = n
	}
	for _, n := range nodes {
		n.awaitHTTP(t, "/readyz", http.StatusOK, "ready")
	}
	return nodes
}

func (c testCluster) addrs() string { return c["a"].plain + "," + c["b"].plain + "," + c["c"].plain }

// leader waits until the other nodes follow, except for a number of unreachable ones.
func (c testCluster) leader(t *testing.T, unreachable int) (leader *testNode) {
	t.Helper()
	eventually(t, "cluster list", func() error {
		var members []memberLine
		out := succeeds(t, "", "cluster", "list", "--addr", c.addrs(), "-o", "json").stdout
		if err := json.Unmarshal([]byte(out), &members); err != nil {
			t.Fatal(err)
		}
		i := slices.IndexFunc(members, func(m memberLine) bool { return m.Role == "leader" && m.Term > 0 })
		roles := map[string]int{}
		for _, m := range members {
			roles[m.Role]++
		}
		if i < 0 || roles["unreachable"] != unreachable || roles["follower"] != 2-unreachable {
			return errors.New(out)
		}
		leader = c[members[i].Name]
		return nil
	})
	return leader
}

// follower returns the name of a node that does not lead.
func (c testCluster) follower(t *testing.T) string {
	t.Helper()
	if c.leader(t, 0) == c["a"] {
		return "b"
	}
	return "a"
}

// freeze returns when the node's process has stopped.
func (n *testNode) freeze(t *testing.T) {
	t.Helper()
	noError(t, n.Signal(syscall.SIGSTOP))
	awaitText(t, "T (stopped)", func() string {
		status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", n.PID()))
		return string(status)
	})
}

// forward returns an address whose connections are passed on to another, as NAT does. It closes a connection instead
// of passing on an answer for which cut returns true.
func forward(t *testing.T, to string, cut func(answer []byte) bool) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	noError(t, err)
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	closeAtEnd := func(c io.Closer) {
		running.Go(func() {
			<-t.Context().Done()
			c.Close()
		})
	}
	closeAtEnd(l)
	pass := func(dst, src net.Conn, cut func([]byte) bool) {
		defer dst.Close()
		defer src.Close()
		for buf := make([]byte, 64<<10); ; {
			n, err := src.Read(buf)
			if err != nil || cut != nil && cut(buf[:n]) {
				return
			}
			if _, err := dst.Write(buf[:n]); err != nil {
				return
			}
		}
	}
	running.Go(func() {
		for {
			near, err := l.Accept()
			if err != nil {
				return
			}
			far, err := net.Dial("tcp", to)
			if err != nil {
				near.Close()
				continue
			}
			closeAtEnd(near)
			running.Go(func() { pass(far, near, nil) })
			running.Go(func() { pass(near, far, cut) })
		}
	})
	return l.Addr().String()
}

// configure replaces a line of the node's configuration file, or adds it.
func (n *testNode) configure(t *testing.T, setting, value string) {
	t.Helper()
	config := regexp.MustCompile(`(?m)^`+setting+`: .*\n`).ReplaceAllString(read(t, n.config), "")
	noError(t, os.WriteFile(n.config, []byte(config+setting+": "+value+"\n"), 0o600))
}

// reload sends SIGHUP and waits until the node has logged a text.
func (n *testNode) reload(t *testing.T, logs string) {
	t.Helper()
	noError(t, n.Signal(syscall.SIGHUP))
	awaitText(t, logs, n.LastLines)
}

// saysEventually repeats a command until its output contains a text, because the lead may move at any time.
func saysEventually(t *testing.T, code int, text string, args ...string) (r result) {
	t.Helper()
	eventually(t, strings.Join(args, " "), func() error {
		if r = leasemq(t, nil, args...); r.code != code || !strings.Contains(r.stdout+r.stderr, text) {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
	return r
}
