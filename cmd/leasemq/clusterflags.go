package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"strings"

	"github.com/spf13/pflag"

	"github.com/leasemq/leasemq/httpserver"
	"github.com/leasemq/leasemq/internal/secretfile"
)

const (
	defaultPeerPort = "7660"
	maxMembers      = 9
	// minSecretBytes resists guessing by somebody who has recorded a handshake.
	minSecretBytes = 16
)

var nodeName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$`)

// clusterFlags are the settings that make a broker a node of a cluster.
type clusterFlags struct {
	node       string
	members    []string
	secretFile string
	tls        choice
}

func (f *clusterFlags) define(flags *pflag.FlagSet) {
	flags.StringVar(&f.node, "node", "", "`NAME` of this node in --cluster (default: a single broker)")
	flags.StringSliceVar(&f.members, "cluster", nil,
		"every node of the cluster as `NAME=HOST:PORT` of its peer port, separated by commas; usually 3 or 5 nodes, "+
			"and port 7660 (default: a single broker)")
	flags.StringVar(&f.secretFile, "cluster-secret-file", "",
		"`FILE` whose first line is the secret that all nodes share; it needs at least 16 characters (default: none)")
	f.tls = oneOf("auto", "always", "never")
	flags.Var(&f.tls, "cluster-tls",
		"whether traffic between nodes is encrypted, which needs no certificates; auto encrypts unless all addresses "+
			"in --cluster are on the loopback. All nodes must agree")
}

// entries returns the entries of --cluster. A value from the configuration file may be empty or contain commas.
func (f *clusterFlags) entries() []string {
	return strings.FieldsFunc(strings.Join(f.members, ","), func(r rune) bool { return r == ',' || r == ' ' })
}

func (f *clusterFlags) enabled() bool { return len(f.entries()) > 0 }

// peerAddrs returns the peer address of each node by name.
func (f *clusterFlags) peerAddrs() (map[string]string, error) {
	addrs, nodeAt := map[string]string{}, map[string]string{}
	for _, entry := range f.entries() {
		name, given, _ := strings.Cut(entry, "=")
		addr, err := parseAddrOr(given, defaultPeerPort)
		host, port, _ := net.SplitHostPort(addr)
		switch {
		case err != nil || !nodeName.MatchString(name):
			return nil, fmt.Errorf("%q is not like a=10.0.0.1:7660; a name has up to 63 letters, digits, '.', '_' and '-'",
				entry)
		case host == "" || net.ParseIP(host).IsUnspecified() || strings.Trim(port, "0") == "":
			return nil, fmt.Errorf("%q needs the host and the port at which the other nodes reach node %s", entry, name)
		case addrs[name] != "":
			return nil, fmt.Errorf("node %s is listed twice", name)
		case nodeAt[addr] != "":
			return nil, fmt.Errorf("nodes %s and %s both have the address %s", nodeAt[addr], name, addr)
		}
		addrs[name], nodeAt[addr] = addr, name
	}
	if n := len(addrs); n < 3 || n > maxMembers || n%2 == 0 {
		return nil, fmt.Errorf("a cluster needs an odd number of nodes from 3 to %d, not %d", maxMembers, n)
	}
	return addrs, nil
}

// peerAddr returns where this node listens for the others, or "" if the settings do not say.
func (f *clusterFlags) peerAddr() string {
	addrs, _ := f.peerAddrs()
	return addrs[f.node]
}

// usesTLS reports whether traffic between nodes is encrypted. It resolves no names, so that all nodes decide alike.
func (f *clusterFlags) usesTLS() bool {
	if f.tls.value != "auto" {
		return f.tls.value == "always"
	}
	addrs, _ := f.peerAddrs()
	for _, addr := range addrs {
		host, _, _ := net.SplitHostPort(addr)
		if ip, _ := netip.ParseAddr(host); !ip.IsLoopback() && !strings.EqualFold(host, "localhost") {
			return true
		}
	}
	return false
}

// checkCluster finds cluster settings that are wrong or do not go together.
func (f *brokerFlags) checkCluster(ctx context.Context, refuse func(setting string, why error)) {
	c := &f.cluster
	if !c.enabled() {
		if c.node != "" {
			refuse("node", errors.New("--node needs --cluster, which lists all nodes"))
		} else if c.secretFile != "" {
			refuse("cluster-secret-file", errors.New("--cluster-secret-file needs --cluster and --node"))
		}
		return
	}
	if f.fsync.value != "always" {
		refuse("fsync", errors.New("a cluster needs --fsync always: a node must never forget what it has confirmed"))
	}
	switch addrs, err := c.peerAddrs(); {
	case err != nil:
		refuse("cluster", err)
	case c.node == "":
		refuse("cluster", errors.New("--cluster needs --node NAME, which says which of the nodes this one is"))
	case addrs[c.node] == "":
		refuse("node", errors.New("--cluster does not list this name"))
	case c.secretFile == "":
		refuse("cluster", errors.New("--cluster needs --cluster-secret-file FILE, with the same secret on all nodes; "+
			"to make one: (umask 077; openssl rand -hex 32 > FILE)"))
	case c.tls.value == "never" && !f.listenAnywhere:
		if err := httpserver.CheckAddr(ctx, addrs[c.node]); err != nil {
			refuse("cluster-tls", fmt.Errorf("%w, and traffic between nodes would not be encrypted: leave --cluster-tls "+
				"out, or use a private network and confirm that with --listen-anywhere", err))
		}
	}
}

// readSecret reads --cluster-secret-file.
func (f *clusterFlags) readSecret() (secret string, err error) {
	if secret, _, err = secretfile.Read(f.secretFile); err == nil && len(secret) < minSecretBytes {
		err = fmt.Errorf("the secret in %s has fewer than %d characters; to make one: openssl rand -hex 32",
			f.secretFile, minSecretBytes)
	}
	return secret, err
}
