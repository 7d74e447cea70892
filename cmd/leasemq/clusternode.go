package main

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/netip"

	"github.com/coreos/go-systemd/v22/daemon"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/internal/cluster"
	"github.com/leasemq/leasemq/protocol"
)

// nodeOptions returns the cluster's settings, with the secret from its file.
func (f *clusterFlags) nodeOptions(logger *slog.Logger) (o cluster.Options, err error) {
	secret, err := f.readSecret()
	if err != nil {
		return o, usageError{fmt.Errorf("--cluster-secret-file: %w", err)}
	}
	if readableByAll(f.secretFile) {
		logger.Warn("every local account can read the cluster's secret: chmod 0600, or 0640 for a group",
			"file", f.secretFile)
	}
	o.Name, o.Secret, o.PeerTLS = f.node, []byte(secret), f.usesTLS()
	o.Members, err = f.peerAddrs()
	return o, err
}

// runNode runs the broker as a node of a cluster, and returns when it has ended.
func (r *running) runNode(ctx context.Context, o cluster.Options, own *ownClient) error {
	f, logger := &r.started.brokerFlags, r.lines.logger
	for _, port := range []struct {
		addr     string
		listener *net.Listener
	}{{string(f.listen), &o.PlainPort}, {string(f.tls.listen), &o.TLSPort}, {o.Members[o.Name], &o.PeerPort}} {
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
		o.OnEngine = func(engine *broker.Engine) {
			if engine == nil {
				r.http.Attach(nil)
			} else {
				r.http.Attach(nodeEngine{engine, node})
			}
		}
	}
	node, err := cluster.New(o)
	if err != nil {
		return err
	}
	own.connectBy(func(ctx context.Context, browser string) (net.Conn, error) {
		if browser == "" { // the console itself
			browser = defaultHost + ":0"
		}
		addr, _ := netip.ParseAddrPort(browser) // ConnectConsole refuses what did not parse
		return node.ConnectConsole(ctx, addr)
	})
	logger.Info("listening on "+describePorts(addrOf(o.PlainPort), addrOf(o.TLSPort)), "node", o.Name,
		"peer_port", o.PeerPort.Addr(), "peer_tls", o.PeerTLS, "data", f.data, "version", version())
	notifySystemd(daemon.SdNotifyReady, logger)
	r.adjust = node.Adjust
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

// nodeEngine is what the HTTP port asks on a node of a cluster.
type nodeEngine struct {
	*broker.Engine
	node *cluster.Node
}

func (e nodeEngine) Unready() string { return e.node.Unready() }

func (e nodeEngine) Members() []protocol.Member { return e.node.Members().Members }
