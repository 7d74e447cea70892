package server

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

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/internal/cluster"
	"github.com/leasemq/leasemq/internal/cluster/peer"
	"github.com/leasemq/leasemq/internal/config/hostport"
	"github.com/leasemq/leasemq/internal/config/secretfile"
	"github.com/leasemq/leasemq/internal/web/console"
	"github.com/leasemq/leasemq/internal/web/httpserver"
	"github.com/leasemq/leasemq/protocol"
)

// MinMembers is the smallest number of nodes in a cluster.
const MinMembers = 3

const (
	defaultPeerPort = "7660"
	maxMembers      = 9
	// minSecretBytes is long enough to resist guessing by an attacker who has recorded a handshake.
	minSecretBytes = 16
)

var nodeName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$`)

// IsNodeName reports whether a node can have this name.
func IsNodeName(name string) bool { return nodeName.MatchString(name) }

// entries returns the entries of --cluster. A value from the configuration file may be empty or contain commas.
func (f *ClusterConfig) entries() []string {
	return strings.FieldsFunc(strings.Join(f.Members, ","), func(r rune) bool { return r == ',' || r == ' ' })
}

func (f *ClusterConfig) enabled() bool { return len(f.entries()) > 0 }

// PeerAddrs returns the peer address of each node by name.
func (f *ClusterConfig) PeerAddrs() (map[string]string, error) {
	addrs, nodeAt := map[string]string{}, map[string]string{}
	for _, entry := range f.entries() {
		name, given, _ := strings.Cut(entry, "=")
		addr, err := hostport.Parse(given, defaultPeerPort)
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
	if n := len(addrs); n < MinMembers {
		return nil, fmt.Errorf("a cluster needs at least %d nodes, not %d; after 'leasemq cluster remove', keep the "+
			"removed node in the list until another node replaces it", MinMembers, n)
	} else if n > maxMembers {
		return nil, fmt.Errorf("a cluster can have at most %d nodes, not %d", maxMembers, n)
	}
	return addrs, nil
}

// peerAddr returns where this node listens for the others, or "" if the settings do not say.
func (f *ClusterConfig) peerAddr() string {
	if f.Listen != "" {
		addr, _ := hostport.Parse(f.Listen, defaultPeerPort)
		return addr
	}
	addrs, _ := f.PeerAddrs()
	return addrs[f.Node]
}

// listenSetting returns the name of the setting that peerAddr comes from.
func (f *ClusterConfig) listenSetting() string {
	if f.Listen != "" {
		return "cluster-listen"
	}
	return "cluster"
}

// usesTLS reports whether traffic between nodes is encrypted. It resolves no names, so that all nodes decide alike.
func (f *ClusterConfig) usesTLS() bool {
	if f.TLS != "auto" {
		return f.TLS == "always"
	}
	addrs, _ := f.PeerAddrs()
	for _, addr := range addrs {
		host, _, _ := net.SplitHostPort(addr)
		if ip, _ := netip.ParseAddr(host); !ip.IsLoopback() && !strings.EqualFold(host, "localhost") {
			return true
		}
	}
	return false
}

// checkCluster finds cluster settings that are wrong or do not go together.
func (f *Config) checkCluster(ctx context.Context, refuse func(setting string, why error)) {
	c := &f.Cluster
	if !c.enabled() {
		switch {
		case c.Node != "":
			refuse("node", errors.New("--node needs --cluster, which lists all nodes"))
		case c.SecretFile != "":
			refuse("cluster-secret-file", errors.New("--cluster-secret-file needs --cluster and --node"))
		case c.ExtraSecretFile != "":
			refuse("cluster-extra-secret-file", errors.New("--cluster-extra-secret-file needs --cluster and --node"))
		case c.Listen != "":
			refuse("cluster-listen", errors.New("--cluster-listen needs --cluster and --node"))
		}
		return
	}
	if f.Fsync != "always" {
		refuse("fsync", errors.New("a cluster needs --fsync always: a node must never forget what it has confirmed"))
	}
	switch addrs, err := c.PeerAddrs(); {
	case err != nil:
		refuse("cluster", err)
	case c.Node == "":
		refuse("cluster", errors.New("--cluster needs --node NAME, which says which of the nodes this one is"))
	case addrs[c.Node] == "":
		refuse("node", errors.New("--cluster does not list this name"))
	case c.SecretFile == "":
		refuse("cluster", errors.New("--cluster needs --cluster-secret-file FILE, with the same secret on all nodes; "+
			"to make one: (umask 077; openssl rand -hex 32 > FILE)"))
	case c.Listen != "":
		if err := c.checkListen(ctx); err != nil {
			refuse("cluster-listen", err)
		}
	}
}

// checkListen returns what is wrong with --cluster-listen.
func (f *ClusterConfig) checkListen(ctx context.Context) error {
	addr, err := hostport.Parse(f.Listen, defaultPeerPort)
	if _, port, _ := net.SplitHostPort(addr); err != nil || strings.Trim(port, "0") == "" {
		return errors.New("an address like 0.0.0.0:7660 is needed, with a port that the other nodes can know")
	}
	if f.TLS == "auto" && !f.usesTLS() {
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
func (f *ClusterConfig) nodeOptions(ctx context.Context, logger *slog.Logger) (cluster.Options, error) {
	a, err := f.readAccess(peer.Access{}, logger)
	if err != nil {
		return cluster.Options{}, ConfigError{err}
	}
	if len(a.Members)%2 == 0 {
		logger.Warn("--cluster lists an even number of nodes, which tolerates no more failures than one node fewer",
			"nodes", len(a.Members))
	}
	if f.TLS == "never" && httpserver.CheckAddr(ctx, f.peerAddr()) != nil {
		logger.Warn("traffic between nodes is not encrypted, because of --cluster-tls never: keep their network private")
	}
	return cluster.Options{
		Name: f.Node, Members: a.Members, Secret: a.Secret, ExtraSecret: a.ExtraSecret, PeerTLS: f.usesTLS(),
	}, nil
}

// readAccess returns the nodes' addresses and the secrets. A pipe can be read only once, so on a reload its secret is
// copied from before.
func (f *ClusterConfig) readAccess(before peer.Access, logger *slog.Logger) (a peer.Access, err error) {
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
	if a.Secret, err = read(f.SecretFile, before.Secret, readSecret); err != nil {
		return a, fmt.Errorf("--cluster-secret-file: %w", err)
	}
	if a.ExtraSecret, err = read(f.ExtraSecretFile, before.ExtraSecret, readExtraSecret); err != nil {
		return a, fmt.Errorf("--cluster-extra-secret-file: %w", err)
	}
	a.Members, err = f.PeerAddrs()
	return a, err
}

// runNode runs the broker as a node of a cluster, and returns when it has ended.
func (r *running) runNode(ctx context.Context, o cluster.Options, own *ownClient, page *console.Console) error {
	f, logger := r.started, r.Log.Logger
	for _, port := range []struct {
		addr     string
		listener *net.Listener
	}{{f.Listen, &o.PlainPort}, {f.TLS.Listen, &o.TLSPort}, {f.Cluster.peerAddr(), &o.PeerPort}} {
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
	o.Broker.Internal.FrontStats = func() []protocol.Stat { return certificateStats(r.certificates) }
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
		addr, _ := netip.ParseAddrPort(cmp.Or(browser, hostport.DefaultHost+":0"))
		return node.ConnectConsole(ctx, addr)
	})
	logger.Info("listening on "+describePorts(addrOf(o.PlainPort), addrOf(o.TLSPort)), "node", o.Name,
		"peer_port", o.PeerPort.Addr(), "peer_tls", o.PeerTLS, "data", f.Data, "version", r.Version)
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
