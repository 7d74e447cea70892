package drill

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	mrand "math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/leasemq/leasemq/bench"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/bench/rig"
	"github.com/leasemq/leasemq/protocol"
)

// childCluster is a cluster of three child processes on the loopback interface.
type childCluster struct {
	names   []string
	options []bench.ChildOptions
	nodes   []*bench.Child
}

// startCluster founds a cluster in subdirectories of o.Dir. The caller must call kill, also after an error.
func startCluster(ctx context.Context, o bench.ChildOptions) (*childCluster, error) {
	c := &childCluster{names: []string{"a", "b", "c"}}
	addrs, err := freeAddrs(2 * len(c.names))
	if err != nil {
		return c, err
	}
	secret := filepath.Join(o.Dir, "secret")
	if err := errors.Join(os.MkdirAll(o.Dir, 0o700), os.WriteFile(secret, []byte(rand.Text()), 0o600)); err != nil {
		return c, fmt.Errorf("bench: %w", err)
	}
	var members []string
	for i, name := range c.names {
		members = append(members, name+"="+addrs[len(c.names)+i])
	}
	c.nodes = make([]*bench.Child, len(c.names))
	for i, name := range c.names {
		node := o
		node.Listen, node.Dir = addrs[i], filepath.Join(o.Dir, name)
		node.Args = slices.Concat(o.Args,
			[]string{"--node", name, "--cluster", strings.Join(members, ","), "--cluster-secret-file", secret})
		c.options = append(c.options, node)
	}
	var starting sync.WaitGroup
	errs := make([]error, len(c.names))
	for i := range c.names {
		starting.Go(func() { errs[i] = c.start(ctx, i) })
	}
	starting.Wait()
	return c, errors.Join(errs...)
}

// freeAddrs returns unused addresses of the loopback interface. Their ports lie below those that the system assigns,
// so no outgoing connection takes one while its node is down.
func freeAddrs(n int) (addrs []string, err error) {
	for tries := 0; len(addrs) < n; tries++ {
		l, err := net.Listen("tcp", fmt.Sprint("127.0.0.1:", 20_000+mrand.IntN(12_000)))
		if err == nil {
			defer l.Close()
			addrs = append(addrs, l.Addr().String())
		} else if tries > 100 {
			return nil, fmt.Errorf("bench: no free port: %w", err)
		}
	}
	return addrs, nil
}

func (c *childCluster) start(ctx context.Context, i int) error {
	ctx, cancel := context.WithTimeoutCause(ctx, rig.StartPatience, fmt.Errorf("it took more than %v", rig.StartPatience))
	defer cancel()
	node, err := bench.StartChild(ctx, c.options[i])
	if err == nil {
		c.nodes[i] = node
	}
	return err
}

// addr returns the client addresses of all nodes.
func (c *childCluster) addr() string {
	var addrs []string
	for _, o := range c.options {
		addrs = append(addrs, o.Listen)
	}
	return strings.Join(addrs, ",")
}

// awaitWhole waits until every node has caught up with the leader, and returns the leader's index.
func (c *childCluster) awaitWhole(ctx context.Context, cl *client.Client) (leader int, err error) {
	ctx, cancel := context.WithTimeout(ctx, rig.StartPatience)
	defer cancel()
	for ; ; time.Sleep(20 * time.Millisecond) {
		for _, node := range c.nodes {
			select {
			case <-node.Done():
				return 0, node.EndError()
			default:
			}
		}
		status, err := admin.Cluster(ctx, cl)
		if err != nil {
			return 0, fmt.Errorf("bench: the nodes of the cluster have not caught up: %w", err)
		}
		behind := slices.ContainsFunc(status.Members, func(m admin.Member) bool {
			return m.Role == protocol.RoleUnreachable || m.Position == 0 || m.LagBytes > 1<<20
		})
		leader = slices.IndexFunc(status.Members, func(m admin.Member) bool { return m.Role == protocol.RoleLeader })
		if leader >= 0 && !behind {
			return leader, nil
		}
	}
}

// kill ends all nodes that run.
func (c *childCluster) kill() (err error) {
	for _, node := range c.nodes {
		if node != nil {
			err = errors.Join(err, node.Kill())
		}
	}
	return err
}
