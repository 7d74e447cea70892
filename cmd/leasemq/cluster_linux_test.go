package main

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/internal/storage/quorum"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/protocol"
)

func TestClusterListNamesEachNodesVersion(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t, devCertificates(t))
	eventually(t, "cluster list", func() error {
		if out := succeeds(t, "", "cluster", "list", "--addr", nodes.addrs()).stdout; strings.Count(out, " "+version()+"\n") != 3 {
			return errors.New(out)
		}
		return nil
	})
}

func TestEveryNodeServesTLSAndUsers(t *testing.T) {
	t.Parallel()
	certs := t.TempDir()
	succeeds(t, "", "cert", "dev", certs, "--user", "ada")
	nodes := startCluster(t, certs, "cluster-tls: always")
	for _, n := range nodes {
		n.awaitHTTP(t, "/api/topics", http.StatusOK, "")
		n.awaitHTTP(t, "/metrics", http.StatusOK, "leasemq_cluster_has_leader 1")
	}
	eventually(t, "the first user", func() error {
		r := leasemq(t, strings.NewReader("s3cret"), "user", "add", "ada", "--password-file", "-", "--addr", nodes.addrs())
		if r.code != exitOK && !strings.Contains(r.stderr, "has users") { // an earlier attempt has succeeded
			return errors.New(r.stderr)
		}
		return nil
	})
	for _, n := range nodes {
		succeeds(t, "", "send", "--topic", "t", "x", "--addr", n.secured,
			"--ca", certs+"/ca.crt", "--cert", certs+"/client.crt", "--cert-key", certs+"/client.key")
		eventually(t, "a client without a user is refused", func() error {
			if r := leasemq(t, nil, "topic", "list", "--addr", n.plain); !strings.Contains(r.stderr, "has users") {
				return fmt.Errorf("%+v", r)
			}
			return nil
		})
		n.awaitHTTP(t, "/api/topics", http.StatusUnauthorized, "log in")
	}
	setenv(t, passwordEnv, "s3cret")
	for _, n := range nodes {
		if r := succeeds(t, "", "topic", "list", "--addr", n.plain, "--user", "ada"); !strings.Contains(r.stdout, "\nt ") {
			t.Errorf("the topics are\n%s", r.stdout)
		}
	}
}

func TestTransferAndRemove(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t, devCertificates(t))
	setenv(t, addrEnv, nodes.addrs())
	for _, name := range []string{"b", "c", "a"} {
		r := succeeds(t, "", "cluster", "transfer", name, "-o", "json")
		if got := object(t, r.stdout); got["to"] != name || got["took_s"] == nil {
			t.Errorf("the transfer to %s printed %s", name, r.stdout)
		}
	}
	saysEventually(t, exitOK, "node a is the leader already", "cluster", "transfer", "a")
	saysEventually(t, exitOK, "passed the lead from node", "cluster", "transfer")
	saysEventually(t, exitError, `node "d" is not a member`, "cluster", "transfer", "d")
	saysEventually(t, exitError, `node "d" is not a member`, "cluster", "remove", "d")

	// The node that gave the lead away has logged that, although its event loops ended at once.
	eventually(t, "the action log of node b", func() error {
		succeeds(t, "", "cluster", "transfer", "b")
		succeeds(t, "", "cluster", "transfer", "c")
		succeeds(t, "", "cluster", "transfer", "b")
		for line := range strings.Lines(succeeds(t, "", "actions").stdout) {
			if words := strings.Fields(line); slices.Contains(words, "transfer") && slices.Contains(words, "c") {
				return nil
			}
		}
		return errors.New("it lacks the transfer to node c")
	})

	eventually(t, "the leader's metrics of the members", func() error {
		succeeds(t, "", "cluster", "transfer", "b")
		for _, name := range []string{"a", "c"} {
			if _, body := getHTTP(t, "http://"+nodes["b"].web+"/metrics"); !strings.Contains(body,
				`leasemq_cluster_member_reachable{member="`+name+`"} 1`) {
				return errors.New("node b does not report node " + name)
			}
		}
		return nil
	})
	if err := nodes["c"].Kill(); err != nil {
		t.Fatal(err)
	}
	saysEventually(t, exitError, "it is unreachable", "cluster", "transfer", "c")
	saysEventually(t, exitOK, "cluster: ", "top", "--once")
	nodes["a"].awaitHTTP(t, "/api/cluster", http.StatusOK, `"problems":["unreachable"`)
	// Node a leads, or no majority would be left without it.
	if r := leasemq(t, nil, "cluster", "remove", "a"); r.code != exitError {
		t.Errorf("node a was removed: %+v", r)
	}
	eventually(t, "cluster remove", func() error {
		r := leasemq(t, nil, "cluster", "remove", "c")
		if r.stdout != "removed node c\n" && !strings.Contains(r.stderr, "not a member") { // an earlier attempt did it
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
	eventually(t, "cluster list", func() error {
		if out := succeeds(t, "", "cluster", "list", "-o", "json").stdout; strings.Count(out, `"name"`) != 2 {
			return errors.New(out)
		}
		return nil
	})
}

func TestForceFoundsANewClusterFromOneSurvivor(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t, devCertificates(t))
	succeeds(t, "", "send", "--topic", "t", "precious", "--addr", nodes.addrs())
	identity := identityAt(t, nodes.addrs())
	succeeds(t, "", "backup", t.TempDir(), "--addr", nodes.addrs())
	a := nodes["a"]
	force := []string{"cluster", "force", "--data", a.dir, "--addr", nodes.addrs()}
	fails(t, exitError, "the node is running", append(force, "--yes")...)
	fails(t, exitError, "the node is running", "cluster", "status", "--data", a.dir)

	var best *testNode
	var newest []float64
	for _, n := range nodes {
		if err := n.Kill(); err != nil {
			t.Fatal(err)
		}
	}
	for name, n := range nodes {
		s := object(t, succeeds(t, "", "cluster", "status", "--data", n.dir, "-o", "json").stdout)
		if s["node"] != name || fmt.Sprint(s["voters"]) != "[a b c]" {
			t.Errorf("the status of node %s is %v", name, s)
		}
		if last := []float64{s["last_term"].(float64), s["last_index"].(float64)}; slices.Compare(last, newest) > 0 {
			best, newest = n, last
		}
	}
	force[3] = best.dir

	// Any answer stops the command: a greeting, a demand to log in, or a port that needs TLS.
	certs, secured := devCertificates(t), reservedAddr(t)
	other := startBroker(t, testdir.New(t), "", "--tls-listen", secured,
		"--tls-cert", certs+"/broker.crt", "--tls-key", certs+"/broker.key")
	refuses := func(addr string, more ...string) {
		t.Helper()
		fails(t, exitError, "answers at "+addr,
			slices.Concat(force[:5], []string{nodes.addrs() + "," + addr, "--yes", "--timeout", "1m"}, more)...)
	}
	refuses(other.Addr)
	refuses(secured)
	refuses(secured, "--tls")
	succeeds(t, "s3cret", "user", "add", "ada", "--password-file", "-", "--addr", other.Addr)
	refuses(other.Addr)
	fails(t, exitUsage, "--addr must list", append(force[:4:4], "--yes")...)
	for _, addrs := range []string{best.plain, best.plain + "," + best.plain + "," + best.plain} {
		fails(t, exitUsage, "names 1 of the cluster's 3 nodes", append(force[:5:5], addrs, "--yes")...)
	}
	fails(t, exitError, "confirm with --yes", force...)
	if _, err := os.Stat(filepath.Join(best.dir, quorum.StateFile)); err != nil {
		t.Fatalf("a refused command has changed the directory: %v", err)
	}

	r := leasemq(t, nil, append(force, "--yes")...)
	if want := fmt.Sprintf(" UTC (term %v, index %v)", newest[0], newest[1]); r.code != exitOK ||
		!strings.Contains(r.stderr, want) {
		t.Fatalf("want %q in %+v", want, r)
	}
	fails(t, exitError, "not the data directory of a cluster node", "cluster", "status", "--data", best.dir)
	for _, n := range nodes {
		if n != best {
			n.dir = t.TempDir()
		}
		n.start(t)
	}
	nodes.leader(t, 0)
	saysEventually(t, exitOK, "precious", "peek", "--topic", "t", "--addr", nodes.addrs())
	succeeds(t, "", "cluster", "transfer", "--addr", nodes.addrs())
	if now := identityAt(t, nodes.addrs()); now != identity {
		t.Errorf("the identity has changed from %s to %s", identity, now)
	}
	stats := object(t, succeeds(t, "", "stats", "--addr", nodes.addrs(), "-o", "json").stdout)
	if at, _ := stats["backup_completed_at_ms"].(float64); at == 0 {
		t.Error("the new leader does not know the time of the backup")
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

// identityAt returns the identity of a cluster, from the warning of a command that lists it behind a foreign broker.
func identityAt(t *testing.T, addrs string) string {
	t.Helper()
	node, _, _ := strings.Cut(addrs, ",")
	foreign := startBroker(t, testdir.New(t), "")
	r := saysEventually(t, exitOK, "ignoring a broker of another cluster", "stats", "--addr", foreign.Addr+","+node)
	return regexp.MustCompile(`leasemq-\w+`).FindString(r.stderr)
}
