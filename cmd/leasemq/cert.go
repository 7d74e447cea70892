package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/internal/config/certificate"
	"github.com/leasemq/leasemq/internal/system/durable"
)

const devValid = 365 * 24 * time.Hour

func (a *app) certCommand() *cobra.Command {
	c := &cobra.Command{Use: "cert", Short: "Create certificates for testing TLS",
		Args: onlyCommands, RunE: needsSubcommand}
	var force bool
	var hosts []string
	dev := &cobra.Command{
		Use: "dev [DIR]", Short: "Create a test CA and certificates for a broker and a client",
		Long: `Creates a certificate authority (CA), a certificate for a broker on this machine and a client
certificate, and prints the commands that use them. The certificates are valid for a year. The CA's
private key is discarded, so run the command again if you need new certificates. In production, use
certificates from your own CA or from a public one.

The client certificate logs in as the user given by --user, or as "client" without that flag.`,
		Args: cobra.MaximumNArgs(1),
		RunE: a.does(func(_ context.Context, args []string) error {
			dir := "leasemq-cert"
			if len(args) > 0 {
				dir = args[0]
			}
			return a.makeDevCertificates(dir, hosts, force)
		}),
	}
	dev.Flags().BoolVar(&force, "force", false, "overwrite existing files")
	dev.Flags().StringSliceVar(&hosts, "host", nil,
		"additional host `NAME` or address at which clients reach the broker; can be repeated")
	c.AddCommand(dev)
	return c
}

// devFiles lists the files that "cert dev" creates, and the names in the broker's certificate.
type devFiles struct {
	CA         string   `json:"ca"`
	BrokerCert string   `json:"broker_cert"`
	BrokerKey  string   `json:"broker_key"`
	ClientCert string   `json:"client_cert"`
	ClientKey  string   `json:"client_key"`
	Names      []string `json:"names"`
}

func (a *app) makeDevCertificates(dir string, hosts []string, force bool) error {
	names, err := ownNames()
	if err != nil {
		return err
	}
	for _, host := range hosts {
		if !slices.Contains(names, host) {
			names = append(names, host)
		}
	}
	authority, err := certificate.NewAuthority("leasemq dev authority", devValid)
	if err != nil {
		return err
	}
	broker, err := authority.Broker("leasemq broker", names, devValid)
	if err != nil {
		return err
	}
	client, err := authority.Client(cmp.Or(a.userName(), "client"), devValid)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	in := func(name string) string { return filepath.Join(dir, name) }
	f := devFiles{in("ca.crt"), in("broker.crt"), in("broker.key"), in("client.crt"), in("client.key"), names}
	files := []struct {
		path    string
		content []byte
		mode    os.FileMode
	}{
		{f.CA, authority.PEM(), 0o644}, {f.BrokerKey, broker.Key, 0o600}, {f.BrokerCert, broker.Certificate, 0o644},
		{f.ClientKey, client.Key, 0o600}, {f.ClientCert, client.Certificate, 0o644},
	}
	for _, x := range files {
		if _, err := os.Lstat(x.path); err == nil && !force {
			return usageError{fmt.Errorf("%s already exists; --force replaces the files", x.path)}
		}
	}
	for _, x := range files {
		if err := durable.WriteFileMode(x.path, x.content, x.mode); err != nil {
			return err
		}
	}
	if err := shareWithGroup(dir, f.BrokerKey); err != nil {
		return err
	}
	return a.print(f, func(w io.Writer) {
		fmt.Fprintf(w, "Created certificates in %s for %s, valid for a year. To use them:\n\n",
			dir, strings.Join(names, ", "))
		fmt.Fprintf(w, "leasemq broker --tls-listen 127.0.0.1:7651 --tls-cert %s --tls-key %s --tls-client-ca %s\n", f.BrokerCert, f.BrokerKey, f.CA)
		fmt.Fprintf(w, "leasemq stats --addr 127.0.0.1:7651 --ca %s --cert %s --cert-key %s\n", f.CA, f.ClientCert, f.ClientKey)
	})
}

// ownNames returns the host names and IP addresses of this machine.
func ownNames() ([]string, error) {
	names := []string{"localhost", "127.0.0.1", "::1"}
	if host, err := os.Hostname(); err == nil && !slices.Contains(names, host) {
		names = append(names, host)
	}
	addrs, err := net.InterfaceAddrs()
	if err != nil {
		return nil, err
	}
	for _, addr := range addrs {
		if n, ok := addr.(*net.IPNet); ok && !n.IP.IsLoopback() && !n.IP.IsLinkLocalUnicast() {
			names = append(names, n.IP.String())
		}
	}
	return names, nil
}
