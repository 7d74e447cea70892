package main

import (
	"context"
	"fmt"
	"net"
	"os"
	"syscall"

	"github.com/leasemq/leasemq/internal/bench/versions"
)

// A trial has two hosts, which a veth pair connects. The brokers, the proxy and the spare worker run in the trial's own
// network namespace. The workers under test run in a second one.
const (
	brokerIP  = "198.18.0.1"
	workerIP  = "198.18.0.2"
	serviceIP = "198.19.0.1"
	proxyAddr = brokerIP + ":7640"
	tlsAddr   = brokerIP + ":7651"

	workerNamespace = "./workers.net"
)

// onWorkerHost returns a command line that runs a program on the workers' host, without an extra process.
func onWorkerHost(args ...string) []string {
	return append([]string{"nsenter", "--net=" + workerNamespace}, args...)
}

func execute(args ...string) {
	_, err := versions.Output(context.Background(), args...)
	must(err)
}

func createHosts() {
	must(os.WriteFile(workerNamespace, nil, 0o600))
	execute("unshare", "--net="+workerNamespace, "true")
	execute("sh", "-ec", `ip link set lo up
		ip link add name eth0 up type veth peer name eth0 netns `+workerNamespace+`
		ip address add dev eth0 `+brokerIP+`/24`)
	execute(onWorkerHost("sh", "-ec", `ip link set eth0 up
		ip address add dev eth0 `+workerIP+`/24
		ip route add default via `+brokerIP)...)
}

// network is the path from the workers' host to the broker.
type network struct {
	addr         string // that the workers dial
	cut, restore func()
}

func openPath(p path, b *brokers) *network {
	leader := b.leader()
	switch p {
	case dnat, dnatStated:
		execute(onWorkerHost("nft", fmt.Sprintf(`table ip service { chain translate {
			type nat hook output priority -100; ip daddr %s dnat to %s; }; }`, serviceIP, brokerIP))...)
		_, port, _ := net.SplitHostPort(leader.addr)
		return filteredPath(net.JoinHostPort(serviceIP, port), "reject with tcp reset") // as a Service without endpoints
	case overTLS:
		return filteredPath(tlsAddr, "drop")
	case haproxy, haproxyStated:
		return proxiedPath(leader.addr)
	case follower:
		n := b.follower()
		return &network{n.addr, func() { n.stop(syscall.SIGKILL) }, n.start}
	}
	return filteredPath(leader.addr, "drop")
}

// filteredPath returns a path whose outage applies an nftables verdict to the workers' packets.
func filteredPath(addr, verdict string) *network {
	rules := fmt.Sprintf(`table ip outage { chain filter {
		type filter hook input priority 0; ip saddr %s meta l4proto tcp %s; }; }`, workerIP, verdict)
	return &network{addr, func() { execute("nft", rules) }, func() { execute("nft", "delete table ip outage") }}
}

const haproxyConfig = `global
	maxconn 200
listen leasemq
	mode tcp
	timeout connect 5s
	timeout client 1m
	timeout server 1m
	bind %s
	server broker %s
`

func proxiedPath(brokerAddr string) *network {
	must(os.WriteFile("haproxy.cfg", fmt.Appendf(nil, haproxyConfig, proxyAddr, brokerAddr), 0o600))
	var proxy *process
	start := func() {
		proxy = startProcess("haproxy", "haproxy", "-db", "-f", "haproxy.cfg")
		awaitListener(proxyAddr)
	}
	start()
	return &network{proxyAddr, func() { proxy.stop(syscall.SIGTERM) }, start}
}

func awaitListener(addr string) {
	await("a listener at "+addr, func(ctx context.Context) bool {
		c, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
		if err == nil {
			c.Close()
		}
		return err == nil
	})
}
