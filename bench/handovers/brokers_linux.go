package main

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/protocol"
)

// brokers is a single broker, or a cluster of three nodes.
type brokers struct {
	nodes  []*node
	addrs  string // of all nodes
	client *client.Client
}

type node struct {
	*process
	name, addr string
	args       []string
}

func (n *node) start() {
	n.process = startProcess("broker "+n.name, n.args...)
	awaitListener(n.addr)
}

func startBrokers(v version, p path) *brokers {
	names, isCluster := []string{"a"}, p == follower
	if isCluster {
		names = []string{"a", "b", "c"}
		must(os.WriteFile("secret", []byte("0123456789abcdef\n"), 0o600))
	}
	must(os.WriteFile("empty.yaml", nil, 0o600)) // overrides the machine's configuration
	b := &brokers{}
	var addrs []string
	for i, name := range names {
		n := &node{name: name, addr: fmt.Sprint(brokerIP, ":", 7671+i)}
		n.args = []string{filepath.Join(v.Dir, "leasemq"), "broker", "--config", "empty.yaml", "--data", "data-" + name,
			"--listen", n.addr, "--listen-anywhere", "--segment-size", "8MiB", "--watermark", "0"}
		if isCluster {
			n.args = append(n.args, "--node", name, "--cluster-secret-file", "secret",
				"--cluster", "a=127.0.0.1:7661,b=127.0.0.1:7662,c=127.0.0.1:7663")
		}
		if p == overTLS {
			execute(n.args[0], "cert", "dev", ".", "--host", brokerIP)
			n.args = append(n.args, "--tls-listen", tlsAddr, "--tls-cert", "broker.crt", "--tls-key", "broker.key")
		}
		n.process = startProcess("broker "+name, n.args...)
		b.nodes, addrs = append(b.nodes, n), append(addrs, n.addr)
	}
	b.addrs = strings.Join(addrs, ",")
	var err error
	b.client, err = client.Dial(context.Background(), b.addrs, client.Options{DialFor: maxWait, Logger: slog.New(slog.DiscardHandler)})
	must(err)
	return b
}

// leader waits until all nodes can vote, and returns the leader or the single broker.
func (b *brokers) leader() *node {
	name := b.nodes[0].name
	await("a whole cluster", func(ctx context.Context) bool {
		status, err := admin.Cluster(ctx, b.client)
		if err != nil || len(b.nodes) == 1 {
			return err == nil
		}
		name = status.Leader().Name
		return !slices.ContainsFunc(status.Members, func(m admin.Member) bool {
			return m.Role != protocol.RoleLeader && m.Role != protocol.RoleFollower
		})
	})
	return b.nodes[slices.IndexFunc(b.nodes, func(n *node) bool { return n.name == name })]
}

func (b *brokers) follower() *node {
	return b.nodes[(slices.Index(b.nodes, b.leader())+1)%len(b.nodes)]
}

// slowFlushes makes each flush of each node take the given time, until restore is called. restore aborts the trial if
// no flush was slow.
func (b *brokers) slowFlushes(delay time.Duration) (restore func()) {
	const calls = "fsync,fdatasync,msync"
	args := []string{"strace", "-fqq", "--output=flushes", "--trace=" + calls,
		fmt.Sprintf("--inject=%s:delay_enter=%dms", calls, delay.Milliseconds())}
	for _, n := range b.nodes {
		args = append(args, fmt.Sprint("--attach=", n.pid))
	}
	strace := startProcess("strace", args...)
	await("strace to attach", func(context.Context) bool {
		return !slices.ContainsFunc(b.nodes, func(n *node) bool { return !isTraced(n.pid) })
	})
	return func() {
		strace.stop(syscall.SIGTERM)
		if trace, _ := os.ReadFile("flushes"); !strings.Contains(string(trace), "(DELAYED)") {
			abort("strace has delayed no flush")
		}
	}
}

// isTraced reports whether all threads of a process are traced.
func isTraced(pid int) bool {
	threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/status", pid))
	return !slices.ContainsFunc(threads, func(file string) bool {
		status, _ := os.ReadFile(file)
		return strings.Contains(string(status), "TracerPid:\t0\n")
	})
}
