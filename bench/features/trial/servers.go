//go:build linux

package main

import (
	"crypto/rand"
	"encoding/json"
	"fmt"
	mathrand "math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/leasemq/leasemq/bench"
)

// servers is a broker, or the nodes of a cluster.
type servers struct {
	addr    string // of all nodes, with the leader first
	apiAddr string // the leader's, if the row uses the HTTP API

	mu    sync.Mutex // only the end of a trial can overlap with the start of a node
	nodes []*bench.Child
}

func (t *trial) startServers(withAPI bool) {
	if t.memoryLimit != "" { // the brokers inherit it, while this process has already read its own
		must(os.Setenv("GOMEMLIMIT", t.memoryLimit))
	}
	names, members := make([]string, *numNodes), make([]string, *numNodes)
	for i := range names {
		names[i] = fmt.Sprint("node", i)
		members[i] = names[i] + "=" + freeAddr()
	}
	secret := filepath.Join(*dataDir, "secret")
	must(os.MkdirAll(*dataDir, 0o700))
	must(os.WriteFile(secret, []byte(rand.Text()), 0o600))
	addrs, apiAddrs := make([]string, *numNodes), make([]string, *numNodes)
	inParallel(*numNodes, func(i int) {
		addrs[i] = freeAddr()
		o := bench.ChildOptions{Program: besideSelf("leasemq"), Listen: addrs[i], Dir: filepath.Join(*dataDir, names[i])}
		if *numNodes > 1 {
			o.Args = []string{"--node", names[i], "--cluster", strings.Join(members, ","), "--cluster-secret-file", secret}
		}
		if withAPI {
			apiAddrs[i] = freeAddr()
			o.Args = append(o.Args, "--api", apiAddrs[i])
		}
		t.servers.watch(get(bench.StartChild(ctx, o)))
	})
	t.addr = strings.Join(addrs, ",")
	leader := 0
	if *numNodes > 1 {
		leader = slices.Index(names, t.awaitWholeCluster())
	}
	addrs[0], addrs[leader] = addrs[leader], addrs[0]
	t.addr, t.apiAddr = strings.Join(addrs, ","), apiAddrs[leader]
}

// awaitWholeCluster returns the leader's name when every node stores the log. It asks a command, because the Go API
// for that differs between the versions.
func (t *trial) awaitWholeCluster() (leader string) {
	await(func() bool {
		output, err := t.leasemq("cluster", "list", "-o", "json").Output()
		if err != nil { // there is no leader yet
			return false
		}
		var members []struct {
			Name, Role string
			Position   uint64
		}
		must(json.Unmarshal(output, &members))
		leader = ""
		for _, m := range members {
			if m.Position == 0 {
				return false
			}
			if m.Role == "leader" {
				leader = m.Name
			}
		}
		return leader != ""
	})
	return leader
}

// watch adds a node, whose end fails the trial.
func (s *servers) watch(node *bench.Child) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.nodes = append(s.nodes, node)
	go func() {
		<-node.Done()
		must(node.EndError())
	}()
}

func (s *servers) kill() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, node := range s.nodes {
		node.Kill()
	}
}

var usedAddrs sync.Map

// freeAddr returns a new address in each call. Its port lies below those that the system assigns, so that no outgoing
// connection takes it before its server listens.
func freeAddr() string {
	for {
		addr := fmt.Sprint("127.0.0.1:", 20_000+mathrand.IntN(12_000))
		if _, isUsed := usedAddrs.LoadOrStore(addr, true); isUsed {
			continue
		}
		if l, err := net.Listen("tcp", addr); err == nil {
			must(l.Close())
			return addr
		}
	}
}
