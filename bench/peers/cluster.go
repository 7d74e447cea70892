package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/leasemq/leasemq/bench"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/protocol"
)

const clusterNodes = 3

type sendFunc func(ctx context.Context, body []byte) error

// clusterBroker is a broker whose leader can be killed.
type clusterBroker interface {
	// survivingSender connects to all nodes. Its send returns when a message is confirmed, even if the leader changes.
	survivingSender(ctx context.Context, queue string) (send sendFunc, done func(), err error)
	// leader returns a function that kills the node that leads now, and waits until it is gone.
	leader(ctx context.Context, queue string) (kill func() error, err error)
}

// failOver measures the time from the kill of the leader until the next confirmed send.
func failOver(ctx context.Context, b *run) (metrics, error) {
	ctx, cancel := context.WithTimeout(ctx, readyPatience)
	defer cancel()
	cluster, body := b.broker.(clusterBroker), b.bodies(1)[0]
	send, done, err := cluster.survivingSender(ctx, queueName)
	if err != nil {
		return metrics{}, err
	}
	defer done()
	var sent int64
	for more := until(time.Now().Add(500 * time.Millisecond)); more(); sent++ {
		if err := send(ctx, body); err != nil {
			return metrics{}, err
		}
	}
	kill, err := cluster.leader(ctx, queueName)
	if err != nil {
		return metrics{}, err
	}
	began := time.Now()
	if err = kill(); err == nil {
		err = send(ctx, body)
	}
	return metrics{FailOver: float64(time.Since(began).Milliseconds()), Messages: sent + 1}, err
}

// freeAddrs returns n different addresses of the loopback interface at which nothing listens now.
func freeAddrs(n int) (addrs []string, err error) {
	for len(addrs) < n {
		addr, _, err := freeAddr()
		if err != nil {
			return nil, err
		}
		addrs = append(addrs, addr)
	}
	return addrs, nil
}

// oursCluster is three leasemq nodes.
type oursCluster struct{ ours }

func (oursCluster) name() string { return "leasemq, 3 nodes" }

func (o oursCluster) start(ctx context.Context, dir string, _ bool) (broker, error) {
	addrs, err := freeAddrs(2 * clusterNodes)
	secret := filepath.Join(dir, "secret")
	if err := errors.Join(err, os.WriteFile(secret, []byte(rand.Text()), 0o600)); err != nil {
		return nil, err
	}
	names, members := []string{"a", "b", "c"}, make([]string, clusterNodes)
	for i, name := range names {
		members[i] = name + "=" + addrs[clusterNodes+i]
	}
	ctx, cancel := context.WithTimeout(ctx, readyPatience)
	defer cancel()
	r := &oursClusterRunning{nodes: make([]*bench.Child, clusterNodes)}
	r.addr = strings.Join(addrs[:clusterNodes], ",")
	err = together(names, func(i int, name string) (err error) {
		r.nodes[i], err = bench.StartChild(ctx, bench.ChildOptions{
			Program: o.program, Listen: addrs[i], Dir: filepath.Join(dir, name),
			Args: []string{"--node", name, "--cluster", strings.Join(members, ","), "--cluster-secret-file", secret},
		})
		return err
	})
	var leader int
	if err == nil {
		leader, err = r.awaitWhole(ctx)
	}
	if err != nil {
		return nil, errors.Join(err, r.stop())
	}
	addrs[0], addrs[leader] = addrs[leader], addrs[0]
	r.addr = strings.Join(addrs[:clusterNodes], ",")
	return r, nil
}

type oursClusterRunning struct {
	oursRunning
	nodes []*bench.Child // sorted by name, as members are
}

// awaitWhole waits until all nodes store the log, and returns the leader's index.
func (r *oursClusterRunning) awaitWhole(ctx context.Context) (int, error) {
	c, err := r.dial(ctx)
	for ; err != nil && ctx.Err() == nil; c, err = r.dial(ctx) {
		time.Sleep(20 * time.Millisecond)
	}
	if err != nil {
		return 0, err
	}
	defer c.Close()
	for ; ; time.Sleep(20 * time.Millisecond) {
		status, err := admin.Cluster(ctx, c)
		if err != nil {
			return 0, fmt.Errorf("the members of the cluster: %w", err)
		}
		leader := slices.IndexFunc(status.Members, func(m admin.Member) bool { return m.Role == protocol.RoleLeader })
		if leader >= 0 && !slices.ContainsFunc(status.Members, func(m admin.Member) bool { return m.Position == 0 }) {
			return leader, nil
		}
	}
}

func (r *oursClusterRunning) pids() (pids []int) {
	for _, node := range r.nodes {
		pids = append(pids, node.PID())
	}
	return pids
}

func (r *oursClusterRunning) stop() (err error) {
	for _, node := range r.nodes {
		if node != nil {
			err = errors.Join(err, node.Kill())
		}
	}
	return err
}

func (r *oursClusterRunning) survivingSender(ctx context.Context, queue string) (sendFunc, func(), error) {
	c, err := r.ownClient(ctx, queue, "")
	if err != nil {
		return nil, nil, err
	}
	return c.send, c.close, nil
}

func (r *oursClusterRunning) leader(ctx context.Context, _ string) (kill func() error, err error) {
	leader, err := r.awaitWhole(ctx)
	return r.nodes[leader].Kill, err
}

// sideBySide is three single brokers that run at the same time, each under its own load. They write as much as a
// cluster does and share the same CPUs and disk, so the comparison shows what replication itself costs.
type sideBySide struct {
	ours
	starting *sync.WaitGroup
}

func (sideBySide) name() string { return "single leasemq, each of 3 side by side" }

func (sideBySide) ways(w workload) []string {
	if w.single || w.callers > 0 || !w.sends {
		return nil
	}
	return ours{}.ways(w)
}

// start returns when all three have started, so that their loads overlap.
func (s sideBySide) start(ctx context.Context, dir string, flushed bool) (broker, error) {
	defer s.starting.Wait()
	defer s.starting.Done()
	return s.ours.start(ctx, dir, flushed)
}

// run calls runOne for all three brokers at once, and returns their mean rates.
func (s sideBySide) run(ctx context.Context, o *options, w workload, _ peer, way, dir string) (mean metrics, err error) {
	s.starting = new(sync.WaitGroup)
	s.starting.Add(clusterNodes)
	each := make([]metrics, clusterNodes)
	err = together(each, func(i int, _ metrics) (err error) {
		each[i], err = runOne(ctx, o, w, s, way, dir)
		return err
	})
	for _, f := range each {
		mean.Sent += f.Sent / clusterNodes
		mean.Taken += f.Taken / clusterNodes
		mean.Messages += f.Messages
	}
	return mean, err
}
