package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/leasemq/bench"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/internal/testing/testwait"
	"github.com/leasemq/leasemq/protocol"
)

// One job runs while the leader is killed, frozen and shut down in turn, and is then acked at its first attempt.
func TestAJobOutlastsThreeFailovers(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t, devCertificates(t))
	setenv(t, addrEnv, nodes.addrs())
	ctx, cancel := context.WithTimeout(t.Context(), 4*patience)
	var working sync.WaitGroup
	defer working.Wait()
	defer cancel()
	c, err := client.Dial(ctx, nodes.addrs(), client.Options{DialFor: patience})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	send := func(topic string) {
		t.Helper()
		p := c.Producer(client.ProducerOptions{Create: true})
		if _, err := p.Send(ctx, &client.Message{Topic: topic, Body: []byte("x")}); err != nil {
			t.Fatal(err)
		}
	}
	succeeds(t, "", "group", "create", "g", "--if-not-exists", "--invisible", "1h", "--session-timeout", "5m")
	send("jobs")
	begun, finish, settled := make(chan struct{}), make(chan struct{}), make(chan error, 1)
	working.Go(func() {
		options := client.ConsumerOptions{OnSettled: func(_ *client.Delivery, err error) { settled <- err }}
		_ = c.Consumer("g", "jobs", options).Run(ctx, func(ctx context.Context, _ *client.Delivery) error {
			close(begun) // a second attempt panics
			select {
			case <-finish:
			case <-ctx.Done():
			}
			return context.Cause(ctx)
		})
	})
	<-begun

	for _, x := range []struct{ fail, repair func(*testNode) error }{
		{fail: func(n *testNode) error { return n.Kill() }},
		{
			fail:   func(n *testNode) error { return n.Signal(syscall.SIGSTOP) },
			repair: func(n *testNode) error { return n.Signal(syscall.SIGCONT) },
		},
		{fail: func(n *testNode) error { return n.Stop(patience) }},
	} {
		old := nodes.leader(t, 0)
		if err := x.fail(old); err != nil {
			t.Fatal(err)
		}
		send("sent")
		if nodes.leader(t, 1) == old {
			t.Fatal("the old leader still leads")
		}
		if x.repair == nil {
			old.start(t)
		} else if err := x.repair(old); err != nil {
			t.Fatal(err)
		}
		old.awaitHTTP(t, "/readyz", http.StatusOK, "ready")
		old.awaitHTTP(t, "/api/topics", http.StatusOK, `"sent"`)
		old.awaitHTTP(t, "/metrics", http.StatusOK, "leasemq_cluster_has_leader 1")
	}
	close(finish)
	if err := <-settled; err != nil {
		t.Errorf("the job was not acked: %v", err)
	}
	if r := succeeds(t, "", "stats", "-o", "json"); object(t, r.stdout)["messages"] != 4.0 {
		t.Errorf("want 4 messages in %s", r.stdout)
	}
}

func TestAnEmptiedNodeSaysWhatItWaitsFor(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t, devCertificates(t))
	for _, n := range nodes {
		if err := n.Stop(patience); err != nil {
			t.Fatal(err, n.LastLines())
		}
	}
	emptied := nodes["a"]
	emptied.dir = t.TempDir()
	emptied.start(t)
	emptied.awaitHTTP(t, "/readyz", http.StatusServiceUnavailable, "waiting for the other nodes")
	nodes["b"].start(t)
	emptied.awaitHTTP(t, "/readyz", http.StatusServiceUnavailable, "waiting for a copy")
}

func TestANodeWithoutAMajority(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t, devCertificates(t))
	last := nodes.leader(t, 0)
	var stopped *testNode
	for _, n := range nodes {
		if n != last {
			if stopped = n; n.Stop(patience) != nil {
				t.Fatal(n.LastLines())
			}
		}
	}
	last.awaitHTTP(t, "/readyz", http.StatusServiceUnavailable, "majority")
	last.awaitHTTP(t, "/api/topics", http.StatusServiceUnavailable, "no leader")
	last.awaitHTTP(t, "/healthz", http.StatusOK, "")
	fails(t, exitError, "most of its nodes", "stats", "--addr", nodes.addrs(), "--timeout", "300ms")

	// A reload reaches the engine that the node has reopened.
	config, err := os.ReadFile(last.config)
	if err = errors.Join(err, os.WriteFile(last.config, append(config, "limit:\n  topics: 6\n"...), 0o600),
		last.Signal(syscall.SIGHUP)); err != nil {
		t.Fatal(err)
	}
	last.awaitHTTP(t, "/metrics", http.StatusOK, `"topics"} 6`+"\n")

	other := filepath.Join(t.TempDir(), "copy")
	if err := os.CopyFS(filepath.Join(other, "raft"), os.DirFS(filepath.Join(stopped.dir, "raft"))); err != nil {
		t.Fatal(err)
	}
	fails(t, exitError, "belongs to a cluster", "log", "repair", "--yes", "--data", stopped.dir)
	for says, args := range map[string][]string{
		"cannot be used alone": {"--data", stopped.dir},
		"never a copy":         {"--data", other, "--config", last.config},
	} {
		if err := last.Kill(); err != nil {
			t.Fatal(err)
		}
		_, err := bench.StartChild(within(t), bench.ChildOptions{Dir: args[1], Args: args[2:]})
		if err == nil || !strings.Contains(err.Error(), says) {
			t.Errorf("got %v, want %q", err, says)
		}
	}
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

// Callers on all nodes repeat each failed request at the next node, with the same key, while leaders are killed.
func TestAPIStoresEachJobOnceThroughFailovers(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t, devCertificates(t))
	succeeds(t, "", "topic", "create", "jobs", "--queues", "1", "--unique-for", "1h", "--if-not-exists", "--addr", nodes.addrs())
	apis := []string{nodes["a"].api, nodes["b"].api, nodes["c"].api}
	web := &http.Client{Timeout: patience, Transport: &http.Transport{MaxIdleConnsPerHost: 10}}
	defer web.CloseIdleConnections()

	var stored, repeated, duplicates atomic.Int64
	// send returns false if it gives up, because the test has failed.
	send := func(node int, key string) bool {
		for ; t.Context().Err() == nil; node++ {
			switch code, text, err := post(web, "http://"+apis[node%3]+"/v1/topics/jobs/messages?unique_key="+key, key); {
			case err != nil, code == http.StatusServiceUnavailable, code == http.StatusGatewayTimeout:
				repeated.Add(1)
			case code == http.StatusOK:
				duplicates.Add(1)
				return true
			case code == http.StatusCreated:
				return true
			default:
				t.Errorf("%s: %d %s", key, code, text)
				return false
			}
		}
		return false
	}
	sending, stop := context.WithCancel(t.Context())
	defer stop()
	var callers sync.WaitGroup
	t.Cleanup(callers.Wait)
	for caller := range 9 {
		callers.Go(func() {
			for i := 0; sending.Err() == nil && send(caller, fmt.Sprintf("%d-%d", caller, i)); i++ {
				stored.Add(1)
				time.Sleep(time.Duration(caller) * time.Millisecond) // leave the nodes some CPU time
			}
		})
	}
	awaitProgress := func() {
		goal := stored.Load() + 50
		testwait.Until(t, "more jobs are stored", func() bool { return stored.Load() >= goal })
	}
	for range testsize.Choose(1, 1, 10) {
		leader := nodes.leader(t, 0)
		awaitProgress()
		if err := leader.Kill(); err != nil {
			t.Fatal(err)
		}
		awaitProgress()
		leader.start(t)
	}
	stop()
	callers.Wait()
	t.Logf("%d jobs, %d repeated requests, %d of them duplicates", stored.Load(), repeated.Load(), duplicates.Load())

	c, keys, messages := dial(t, nodes.leader(t, 0).Child), map[string]bool{}, 0
	for {
		page, err := c.Peek(within(t), "jobs", 0, uint64(messages), 256)
		if err != nil {
			t.Fatal(err)
		}
		if len(page.Messages) == 0 {
			break
		}
		for _, m := range page.Messages {
			keys[m.UniqueKey()] = true
		}
		messages += len(page.Messages)
	}
	if n := int(stored.Load()); messages != n || len(keys) != n {
		t.Errorf("%d jobs were confirmed, but the topic has %d messages with %d keys", n, messages, len(keys))
	}
}

// Nodes store the same records with different checksums, and a backup must accept those of the next leader.
func TestABackupAfterAChangeOfLeader(t *testing.T) {
	t.Parallel()
	nodes, dir := startCluster(t, devCertificates(t)), t.TempDir()
	setenv(t, addrEnv, nodes.addrs())
	succeeds(t, "", "send", "--topic", "t", "--key", "k", "first")
	succeeds(t, "", "backup", dir)
	old := nodes.leader(t, 0)
	if err := old.Stop(patience); err != nil {
		t.Fatal(err)
	}
	if r := succeeds(t, "", "log", "verify", "--data", old.dir); strings.Contains(r.stdout, "killed") {
		t.Errorf("after a graceful shutdown:\n%s", r.stdout)
	}
	if r := succeeds(t, "", "log", "dump", "--data", old.dir); !strings.Contains(r.stdout, "entry 1 of term") {
		t.Errorf("the dump does not describe entries:\n%s", r.stdout)
	}
	succeeds(t, "", "send", "--topic", "t", "--key", "k", "second")
	eventually(t, "the second backup", func() error {
		r := leasemq(t, nil, "backup", dir)
		if strings.Contains(r.stderr, "choose another directory") {
			t.Fatal(r.stderr)
		}
		if r.code != exitOK { // on a loaded machine the lead may move at any time
			return errors.New(r.stderr)
		}
		return nil
	})

	data := filepath.Join(t.TempDir(), "data")
	succeeds(t, "", "restore", dir, "--data", data)
	succeeds(t, "", "log", "verify", "--data", data)
	restored := startBroker(t, data, "")
	r := succeeds(t, "", "pop", "--topic", "t", "--group", "g", "--until-empty", "--addr", restored.Addr)
	if !strings.HasPrefix(r.stdout, "first\n") || !strings.HasSuffix(r.stdout, "second\n") {
		t.Errorf("the restored broker has %q", r.stdout)
	}
}
