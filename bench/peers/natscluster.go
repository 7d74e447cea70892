package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// natsCluster is three NATS servers, and streams with three replicas.
type natsCluster struct {
	natsPeer
	flushes bool
}

func (n natsCluster) name() string {
	if n.flushes {
		return "NATS JetStream, 3 replicas, flushed"
	}
	return "NATS JetStream, 3 replicas"
}

func (n natsCluster) durability(bool) string { return n.natsPeer.durability(n.flushes) }

func (n natsCluster) start(ctx context.Context, dir string, _ bool) (broker, error) {
	routes, err := freeAddrs(clusterNodes)
	if err != nil {
		return nil, err
	}
	r := new(natsClusterRunning)
	for i := range routes {
		ownFirst := "nats://" + strings.Join(slices.Concat(routes[i:], routes[:i]), ",nats://")
		node, err := startNATS(ctx, filepath.Join(dir, strconv.Itoa(i)), n.flushes, ownFirst)
		if err != nil {
			return nil, errors.Join(err, r.stop())
		}
		node.replicas = clusterNodes
		r.natsRunning, r.nodes = node, append(r.nodes, node)
	}
	return r, nil
}

type natsClusterRunning struct {
	*natsRunning // the node that clients connect to
	nodes        []*natsRunning
}

// prepare tries until the servers have elected a leader, and then directs clients to the stream's leader.
func (r *natsClusterRunning) prepare(ctx context.Context, queue string) error {
	for ; ; time.Sleep(50 * time.Millisecond) {
		attempt, cancel := context.WithTimeout(ctx, time.Second)
		err := r.natsRunning.prepare(attempt, queue)
		if err == nil {
			_, err = r.leader(attempt, queue)
		}
		cancel()
		if err == nil || ctx.Err() != nil {
			return err
		}
	}
}

func (r *natsClusterRunning) leader(ctx context.Context, queue string) (kill func() error, err error) {
	nc, js, err := r.dial()
	if err != nil {
		return nil, err
	}
	defer nc.Close()
	stream, err := js.Stream(ctx, queue)
	if err != nil {
		return nil, err
	}
	info := stream.CachedInfo().Cluster
	i := slices.IndexFunc(r.nodes, func(node *natsRunning) bool { return info != nil && node.addr == info.Leader })
	if i < 0 || len(info.Replicas) != clusterNodes-1 {
		return nil, fmt.Errorf("the stream lacks a leader or a replica: %+v", info)
	}
	r.natsRunning = r.nodes[i]
	return r.nodes[i].kill, nil
}

func (r *natsClusterRunning) pids() (pids []int) {
	for _, node := range r.nodes {
		pids = append(pids, node.pids()...)
	}
	return pids
}

func (r *natsClusterRunning) stop() error {
	return together(r.nodes, func(_ int, node *natsRunning) error { return node.kill() })
}

// natsRepeatAfter replaces the client's default timeout of 5 s, which would add to the fail-over time.
const natsRepeatAfter = 250 * time.Millisecond

func (r *natsClusterRunning) survivingSender(_ context.Context, queue string) (sendFunc, func(), error) {
	addrs := r.addr
	for _, node := range r.nodes {
		addrs += ",nats://" + node.addr
	}
	nc, err := natsConnect(addrs, nats.DontRandomize())
	if err != nil {
		return nil, nil, err
	}
	js, err := jetstream.New(nc)
	if err != nil {
		nc.Close()
		return nil, nil, err
	}
	return func(ctx context.Context, body []byte) error {
		for ; ; time.Sleep(10 * time.Millisecond) {
			attempt, cancel := context.WithTimeout(ctx, natsRepeatAfter)
			_, err := js.Publish(attempt, queue, body, jetstream.WithRetryAttempts(0))
			cancel()
			if err == nil || ctx.Err() != nil {
				return err
			}
		}
	}, nc.Close, nil
}
