package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"regexp"
	"strings"

	"github.com/coreos/go-systemd/v22/daemon"
	"github.com/spf13/pflag"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/internal/cluster"
	"github.com/leasemq/leasemq/internal/cluster/peer"
	"github.com/leasemq/leasemq/internal/config/secretfile"
	"github.com/leasemq/leasemq/internal/web/console"
	"github.com/leasemq/leasemq/internal/web/httpserver"
	"github.com/leasemq/leasemq/protocol"
)

const (
	defaultPeerPort = "7660"
	minMembers      = 3
	maxMembers      = 9
	// minSecretBytes is long enough to resist guessing by an attacker who has recorded a handshake.
	minSecretBytes = 16
)

var nodeName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$`)

// clusterFlags are the settings that make a broker a node of a cluster.
type clusterFlags struct {
	node            string
	members         []string
	listen          string
	secretFile      string
	extraSecretFile string
	tls             choice
}

func (f *clusterFlags) define(flags *pflag.FlagSet) {
	flags.StringVar(&f.node, "node", "", "`NAME` of this node in --cluster (default: a single broker)")
	flags.StringSliceVar(&f.members, "cluster", nil,
		"every node of the cluster as `NAME=HOST:PORT` of its peer port, separated by commas; usually 3 or 5 nodes, "+
			"and port 7660 (default: a single broker)")
	flags.StringVar(&f.listen, "cluster-listen", "",
		"`HOST:PORT` where this node listens for the other nodes, if they reach it through NAT or a container's port "+
			"mapping (default: its address in --cluster)")
	flags.StringVar(&f.secretFile, "cluster-secret-file", "",
		"`FILE` whose first line is the secret that all nodes share; it needs at least 16 characters (default: none)")
	flags.StringVar(&f.extraSecretFile, "cluster-extra-secret-file", "",
		"`FILE` with a second secret that this node accepts from other nodes while the secret is being changed; "+
			"the file may be empty (default: none)")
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
	if n := len(addrs); n < minMembers {
		return nil, fmt.Errorf("a cluster needs at least %d nodes, not %d; after 'leasemq cluster remove', keep the "+
			"removed node in the list until another node replaces it", minMembers, n)
	} else if n > maxMembers {
		return nil, fmt.Errorf("a cluster can have at most %d nodes, not %d", maxMembers, n)
	}
	return addrs, nil
}

// peerAddr returns where this node listens for the others, or "" if the settings do not say.
func (f *clusterFlags) peerAddr() string {
	if f.listen != "" {
		addr, _ := parseAddrOr(f.listen, defaultPeerPort)
		return addr
	}
	addrs, _ := f.peerAddrs()
	return addrs[f.node]
}

// listenSetting returns the name of the setting that peerAddr comes from.
func (f *clusterFlags) listenSetting() string {
	if f.listen != "" {
		return "cluster-listen"
	}
	return "cluster"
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
		switch {
		case c.node != "":
			refuse("node", errors.New("--node needs --cluster, which lists all nodes"))
		case c.secretFile != "":
			refuse("cluster-secret-file", errors.New("--cluster-secret-file needs --cluster and --node"))
		case c.extraSecretFile != "":
			refuse("cluster-extra-secret-file", errors.New("--cluster-extra-secret-file needs --cluster and --node"))
		case c.listen != "":
			refuse("cluster-listen", errors.New("--cluster-listen needs --cluster and --node"))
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
	case c.listen != "":
		if err := c.checkListen(ctx); err != nil {
			refuse("cluster-listen", err)
		}
	}
}

// checkListen returns what is wrong with --cluster-listen.
func (f *clusterFlags) checkListen(ctx context.Context) error {
	addr, err := parseAddrOr(f.listen, defaultPeerPort)
	if _, port, _ := net.SplitHostPort(addr); err != nil || strings.Trim(port, "0") == "" {
		return errors.New("an address like 0.0.0.0:7660 is needed, with a port that the other nodes can know")
	}
	if f.tls.value == "auto" && !f.usesTLS() {
		if err := httpserver.CheckAddr(ctx, addr); err != nil {
			return fmt.Errorf("%w, but all addresses in --cluster are on the loopback, so traffic between nodes would "+
				"not be encrypted: set --cluster-tls to always or never on all nodes", err)
		}
	}
	return nil
}

// readSecret reads a file with a secret of the cluster.
func readSecret(file string) ([]byte, error) {
	secret, _, err := secretfile.Read(file)
	if err == nil && len(secret) < minSecretBytes {
		err = fmt.Errorf("the secret in %s has fewer than %d characters; to make one: openssl rand -hex 32",
			file, minSecretBytes)
	}
	return []byte(secret), err
}

// readExtraSecret is readSecret for --cluster-extra-secret-file. It returns nil if no file is named or it is empty.
func readExtraSecret(file string) ([]byte, error) {
	if file == "" {
		return nil, nil
	}
	secret, err := readSecret(file)
	if errors.Is(err, secretfile.ErrEmpty) {
		return nil, nil
	}
	return secret, err
}

// nodeOptions returns the cluster's settings, with the secrets from their files.
func (f *clusterFlags) nodeOptions(ctx context.Context, logger *slog.Logger) (cluster.Options, error) {
	a, err := f.readAccess(peer.Access{}, logger)
	if err != nil {
		return cluster.Options{}, usageError{err}
	}
	if len(a.Members)%2 == 0 {
		logger.Warn("--cluster lists an even number of nodes, which tolerates no more failures than one node fewer",
			"nodes", len(a.Members))
	}
	if f.tls.value == "never" && httpserver.CheckAddr(ctx, f.peerAddr()) != nil {
		logger.Warn("traffic between nodes is not encrypted, because of --cluster-tls never: keep their network private")
	}
	return cluster.Options{
		Name: f.node, Members: a.Members, Secret: a.Secret, ExtraSecret: a.ExtraSecret, PeerTLS: f.usesTLS(),
	}, nil
}

// readAccess returns the nodes' addresses and the secrets. A pipe can be read only once, so on a reload its secret is
// copied from before.
func (f *clusterFlags) readAccess(before peer.Access, logger *slog.Logger) (a peer.Access, err error) {
	read := func(file string, known []byte, from func(string) ([]byte, error)) ([]byte, error) {
		if info, err := os.Stat(file); before.Secret != nil && err == nil && !info.Mode().IsRegular() {
			return known, nil
		}
		secret, err := from(file)
		if len(secret) > 0 && readableByAll(file) {
			logger.Warn("every local account can read the cluster's secret: chmod 0600, or 0640 for a group", "file", file)
		}
		return secret, err
	}
	if a.Secret, err = read(f.secretFile, before.Secret, readSecret); err != nil {
		return a, fmt.Errorf("--cluster-secret-file: %w", err)
	}
	if a.ExtraSecret, err = read(f.extraSecretFile, before.ExtraSecret, readExtraSecret); err != nil {
		return a, fmt.Errorf("--cluster-extra-secret-file: %w", err)
	}
	a.Members, err = f.peerAddrs()
	return a, err
}

// runNode runs the broker as a node of a cluster, and returns when it has ended.
func (r *running) runNode(ctx context.Context, o cluster.Options, own *ownClient, page *console.Console) error {
	f, logger := &r.started.brokerFlags, r.lines.logger
	for _, port := range []struct {
		addr     string
		listener *net.Listener
	}{{string(f.listen), &o.PlainPort}, {string(f.tls.listen), &o.TLSPort}, {f.cluster.peerAddr(), &o.PeerPort}} {
		if port.addr == "" {
			continue
		}
		l, err := listenWhenFree(ctx, port.addr)
		if err != nil {
			return err
		}
		defer l.Close()
		*port.listener = l
	}
	if r.certificates != nil {
		o.TLS = r.certificates.Config()
	}
	o.Broker.FrontStats = func() []protocol.Stat { return certificateStats(r.certificates) }
	var node *cluster.Node
	if r.http != nil {
		defer r.http.Detach()
	}
	o.OnEngine = func(engine *broker.Engine) {
		own.attach(engine)
		switch {
		case r.http == nil:
		case engine == nil:
			r.http.Attach(nil)
		default:
			r.http.Attach(nodeEngine{engine, node})
		}
	}
	node, err := cluster.New(o)
	if err != nil {
		return err
	}
	if r.http != nil {
		r.http.ExplainRecovery(node.Unopened)
	}
	page.WatchLeader(node.CheckLeader)
	own.node.Store(node)
	own.connectBy(func(ctx context.Context, browser string) (net.Conn, error) {
		// Without a browser, the console itself connects. ConnectConsole refuses what did not parse.
		addr, _ := netip.ParseAddrPort(cmp.Or(browser, defaultHost+":0"))
		return node.ConnectConsole(ctx, addr)
	})
	logger.Info("listening on "+describePorts(addrOf(o.PlainPort), addrOf(o.TLSPort)), "node", o.Name,
		"peer_port", o.PeerPort.Addr(), "peer_tls", o.PeerTLS, "data", f.data, "version", version())
	notifySystemd(daemon.SdNotifyReady, logger)
	r.node, r.adjust = node, node.Adjust
	defer reloadOnHangup(r)()
	defer context.AfterFunc(ctx, func() {
		logger.Info("stopping")
		notifySystemd(daemon.SdNotifyStopping, logger)
	})()
	return node.Run(ctx)
}

func addrOf(l net.Listener) net.Addr {
	if l == nil {
		return nil
	}
	return l.Addr()
}

// nodeEngine is the engine that the HTTP server queries on a node of a cluster. Readiness and members come from the
// node.
type nodeEngine struct {
	*broker.Engine
	node *cluster.Node
}

func (e nodeEngine) Unready() string { return e.node.Unready() }

func (e nodeEngine) Members() []protocol.Member { return e.node.Members().Members }
