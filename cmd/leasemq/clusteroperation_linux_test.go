package main

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

func noError(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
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

// The clients do not number their connections, like a command that is run again.
func TestAFrozenFollowerRelaysNoOldRequest(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t, devCertificates(t))
	succeeds(t, "", "topic", "create", "t", "--if-not-exists", "--addr", nodes.addrs())
	frozen := nodes[nodes.follower(t)]
	hello := frameOf(protocol.OpHello, &protocol.HelloRequest{MinVersion: protocol.Version, MaxVersion: protocol.Version})
	purge := frameOf(protocol.OpPurgeTopic, &protocol.NameRequest{Name: "t"})
	connect := func() net.Conn {
		c, err := net.Dial("tcp", frozen.plain)
		noError(t, err)
		t.Cleanup(func() { c.Close() })
		noError(t, c.SetDeadline(time.Now().Add(patience)))
		_, _ = c.Write(hello) // a failure shows when the connection is read
		return c
	}
	var relayed net.Conn
	eventually(t, "the answer to HELLO", func() error {
		relayed = connect()
		_, err := relayed.Read(make([]byte, 1<<10))
		return err
	})
	frozen.freeze(t)
	frozenAt := time.Now()
	queued := connect()
	for _, c := range []net.Conn{relayed, queued} {
		_, _ = c.Write(purge)
	}
	succeeds(t, "1\n2\n3\n4\n5\n", "send", "--topic", "t", "--file", "-", "--addr", nodes.leader(t, 1).plain)
	time.Sleep(time.Until(frozenAt.Add(1200 * time.Millisecond))) // the length of the freeze is the input
	noError(t, frozen.Signal(syscall.SIGCONT))
	for _, c := range []net.Conn{relayed, queued} {
		if _, err := c.Read(make([]byte, 1)); errors.Is(err, os.ErrDeadlineExceeded) {
			t.Error("the connection was neither closed nor answered")
		}
	}
	if r := succeeds(t, "", "peek", "--topic", "t", "-o", "json", "--addr", nodes.addrs()); strings.Count(r.stdout, `"body"`) < 5 {
		t.Errorf("confirmed messages are missing:\n%s", r.stdout)
	}
}

func TestAFrozenFollowerCarriesOutNoOldHTTPRequest(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t, devCertificates(t))
	succeeds(t, "", "pop", "--topic", "t", "--group", "g", "--until-empty", "--addr", nodes.addrs())
	frozen := nodes[nodes.follower(t)]
	post := func(addr, path string) (status func() int) {
		c, err := net.Dial("tcp", addr)
		noError(t, err)
		t.Cleanup(func() { c.Close() })
		r, err := http.NewRequest(http.MethodPost, "http://"+addr+path, strings.NewReader("job"))
		noError(t, err)
		r.Header.Set("X-Leasemq-Console", "1")
		noError(t, c.SetDeadline(time.Now().Add(patience)), r.Write(c))
		return func() int {
			response, err := http.ReadResponse(bufio.NewReader(c), r)
			noError(t, err)
			return response.StatusCode
		}
	}
	requests := map[string]string{frozen.web: "/api/resume?group=g", frozen.api: "/v1/topics/t/messages"}
	frozen.freeze(t)
	frozenAt := time.Now()
	statuses := map[string]func() int{}
	for addr, path := range requests {
		statuses[path] = post(addr, path)
	}
	succeeds(t, "", "group", "pause", "g", "--addr", nodes.leader(t, 1).plain)
	time.Sleep(time.Until(frozenAt.Add(1200 * time.Millisecond))) // the length of the freeze is the input
	noError(t, frozen.Signal(syscall.SIGCONT))
	for path, status := range statuses {
		if got := status(); got != http.StatusServiceUnavailable {
			t.Errorf("POST %s has the status %d", path, got)
		}
	}
	if out := succeeds(t, "", "group", "show", "g", "--addr", nodes.addrs()).stdout; !strings.Contains(out, " forever\n") {
		t.Errorf("the group is not paused:\n%s", out)
	}
	if out := succeeds(t, "", "peek", "--topic", "t", "--addr", nodes.addrs()).stdout; strings.Contains(out, "job") {
		t.Errorf("the message was stored:\n%s", out)
	}
	for addr, path := range requests {
		eventually(t, "POST "+path, func() error {
			if got := post(addr, path)(); got >= http.StatusMultipleChoices {
				return fmt.Errorf("the status is %d", got)
			}
			return nil
		})
	}
}

func TestRemovingANodeThroughItself(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t, devCertificates(t))
	var name string
	eventually(t, "cluster remove", func() error {
		name = nodes.follower(t)
		// The proxy loses the answer, as the node does if it learns of its removal first.
		proxy := forward(t, nodes[name].plain, func(data []byte) bool {
			h, err := protocol.ParseHeader(data)
			return err == nil && h.Opcode == protocol.OpChangeCluster && h.Status == protocol.OK
		})
		r := leasemq(t, nil, "cluster", "remove", name, "--addr", proxy)
		if r.code == exitOK && r.stdout == "removed node "+name+"\n" {
			return nil
		}
		if !strings.Contains(succeeds(t, "", "cluster", "list", "--addr", nodes.addrs()).stdout, "\n"+name+" ") {
			t.Fatalf("the node was removed, and the command says %+v", r)
		}
		return fmt.Errorf("%+v", r)
	})
	select {
	case <-nodes[name].Done():
	case <-time.After(patience):
		t.Error("the removed node still runs")
	}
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

func TestTheSecretAndAnAddressChangeWhileTheMajorityRuns(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t, devCertificates(t))
	const before, after = "0123456789abcdef", "fedcba9876543210"
	for round, secrets := range [][2]string{{before, after}, {after, before}, {after, ""}} {
		for _, n := range nodes {
			file := writeSecret(t, secrets[0])
			n.configure(t, "cluster-secret-file", file)
			n.configure(t, "cluster-extra-secret-file", writeSecret(t, secrets[1]))
			n.reload(t, "cluster-secret-file="+file)
			for name, through := range nodes { // a follower makes a handshake for each client
				if succeeds(t, "", "stats", "--addr", through.plain); strings.Contains(through.LastLines(), "different secrets") {
					t.Fatalf("in round %d, node %s has logged a refusal", round+1, name)
				}
			}
		}
	}

	moved, inside := nodes["c"], reservedAddr(t)
	noError(t, moved.Stop(patience))
	outside := forward(t, inside, nil)
	members := regexp.MustCompile(`cluster: (\[.*c=)`).FindStringSubmatch(read(t, moved.config))[1] + outside + "]"
	for _, n := range nodes {
		if n.configure(t, "cluster", members); n != moved {
			n.reload(t, "the address of a node has changed")
		}
	}
	moved.configure(t, "cluster-listen", inside)
	moved.start(t)
	moved.awaitHTTP(t, "/readyz", http.StatusOK, "ready")
	nodes.leader(t, 0)
	saysEventually(t, exitOK, outside, "cluster", "list", "--addr", moved.plain)

	moved.configure(t, "cluster-secret-file", writeSecret(t, "short"))
	moved.reload(t, "fewer than 16 characters")
	succeeds(t, "", "stats", "--addr", moved.plain)
}
