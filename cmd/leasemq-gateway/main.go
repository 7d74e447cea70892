// Command leasemq-gateway lets the official RocketMQ clients use a leasemq broker. See docs/rocketmq-gateway.md.
package main

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/signal"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/pflag"

	"github.com/leasemq/leasemq"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/config/certificate"
	"github.com/leasemq/leasemq/internal/config/secretfile"
	"github.com/leasemq/leasemq/internal/config/switches"
	"github.com/leasemq/leasemq/internal/gateway"
	"github.com/leasemq/leasemq/internal/gateway/bridge"
	"github.com/leasemq/leasemq/internal/gateway/classic"
	"github.com/leasemq/leasemq/internal/system/logline"
	"github.com/leasemq/leasemq/internal/text/redact"
)

const usage = `leasemq-gateway lets RocketMQ's gRPC and classic clients use a leasemq broker.

Usage:
  leasemq-gateway --listen HOST:8081 --addr BROKER [flags]

Flags:
%s
The connection to the broker reads LEASEMQ_TLS, LEASEMQ_CA, LEASEMQ_CERT, LEASEMQ_CERT_KEY and LEASEMQ_SERVER_NAME.
Without --keys, it logs in with LEASEMQ_USER, and LEASEMQ_PASSWORD or LEASEMQ_PASSWORD_FILE.
SIGHUP reloads the access keys and the certificate. SIGTERM shuts the gateway down gracefully.
`

// ballastBytes is the size of an allocation that makes garbage collections rare. The live heap is only a few MiB, and
// each collection shrinks the stacks of the goroutines that serve calls. The ballast is never touched, so it uses no
// physical memory. Unlike a larger GOGC, it does not multiply the memory that large requests take.
const ballastBytes = 64 << 20

type config struct {
	listen, addr, http, keys, cert, key string
	plaintext, create, version          bool
	listenAnywhere, widenFilters        bool
	advertise, shards                   string
	totalOrder                          []string
	delayLevels                         []time.Duration
	classicThreads                      int
	compression                         client.Compression
	transactionCheck, shutdownTimeout   time.Duration
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal ends the process at once
	os.Exit(run(ctx, os.Args[1:], os.Stdout, os.Stderr))
}

// run returns the exit code: 2 for a mistake in the configuration, and 1 for any other failure.
func run(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	c, err := parseFlags(args, stdout)
	switch {
	case errors.Is(err, pflag.ErrHelp):
		return 0
	case err != nil:
		fmt.Fprintf(stderr, "leasemq-gateway: %v\nRun 'leasemq-gateway --help' for usage.\n", redact.Text(err.Error()))
		return 2
	case c.version:
		fmt.Fprintln(stdout, "leasemq-gateway", leasemq.Version())
		return 0
	}
	lines := logline.NewHandler(slog.NewTextHandler(stderr, nil))
	limiter := logline.NewLimiter(lines)
	code := 2
	o, certificates, err := c.options(slog.New(limiter))
	if err == nil {
		code, err = 1, c.serve(ctx, o, certificates)
	}
	limiter.TellCounts()
	lines.Rest(time.Second)
	if err != nil {
		fmt.Fprintln(stderr, "leasemq-gateway:", redact.Text(err.Error()))
		return code
	}
	return 0
}

func parseFlags(args []string, stdout io.Writer) (*config, error) {
	c := new(config)
	f := pflag.NewFlagSet("leasemq-gateway", pflag.ContinueOnError)
	f.SortFlags = false
	f.SetOutput(io.Discard)
	f.Usage = func() {
		switches.HideValues(f)
		fmt.Fprintf(stdout, usage, f.FlagUsagesWrapped(120))
	}
	f.StringVar(&c.listen, "listen", "127.0.0.1:8081", "`HOST:PORT` on which to serve RocketMQ clients")
	f.BoolVar(&c.listenAnywhere, "listen-anywhere", false,
		"allow a --listen address that other machines can reach without access keys or TLS; for trusted networks only")
	f.StringVar(&c.advertise, "advertise", "",
		"`HOST:PORT` at which classic clients reach the gateway through NAT or a load balancer (default: its own address)")
	f.StringVar(&c.addr, "addr", "",
		"`HOST:PORT` of the broker, or several separated by commas (default: $LEASEMQ_ADDR, or 127.0.0.1:7650)")
	f.StringVar(&c.shards, "shards", "",
		"`LIST` of shards to send to, such as a=host1:7650,b=host2:7650; consumers still read the shard at --addr")
	f.StringVar(&c.http, "http", "", "`HOST:PORT` on which to serve /metrics and /healthz (default: none)")
	f.StringVar(&c.keys, "keys", "",
		"`FILE` with lines of ACCESS_KEY SECRET USER PASSWORD (default: accept all clients)")
	f.StringVar(&c.cert, "tls-cert", "", "`FILE` with the certificate (default: a temporary one, and allow plaintext)")
	f.StringVar(&c.key, "tls-key", "", "`FILE` with the certificate's private key")
	f.BoolVar(&c.plaintext, "allow-plaintext", false, "accept clients without TLS although --tls-cert is set")
	f.BoolVar(&c.create, "create", true, "create topics and groups on first use")
	f.BoolVar(&c.widenFilters, "widen-filters", false, "add a consumer's new tags to its group's filter")
	f.StringSliceVar(&c.totalOrder, "total-order", nil,
		"`TOPICS` that keep all their messages in order although they have several queues; separated by commas")
	compress := f.String("compress", "auto",
		"`auto|none`: whether to compress bodies of over 512 bytes and up to 4 KiB with Snappy")
	levels := f.String("delay-levels", classic.DefaultDelayLevels,
		"`DELAYS` of the classic clients' levels, as in RocketMQ's messageDelayLevel")
	f.DurationVar(&c.transactionCheck, "transaction-check", gateway.DefaultTransactionCheck,
		"age at which a producer is first asked about an open transaction")
	f.IntVar(&c.classicThreads, "classic-threads", classic.DefaultThreads,
		"`NUMBER` of jobs that a classic Go consumer runs at once; Java consumers report their own")
	f.DurationVar(&c.shutdownTimeout, "shutdown-timeout", 10*time.Second,
		"how long a shutdown waits for running calls and for the jobs of classic consumers")
	f.BoolVar(&c.version, "version", false, "print the version")
	if err := switches.Check(f, args, true); err != nil {
		return nil, err
	}
	if err := f.Parse(args); err != nil {
		return nil, err
	}
	c.addr = cmp.Or(c.addr, os.Getenv("LEASEMQ_ADDR"))
	if f.Changed("shards") {
		if err := bridge.CheckShards(c.shards); err != nil {
			return nil, fmt.Errorf("--shards: %w", err)
		}
		if c.addr == "" {
			return nil, errors.New("--shards needs --addr, the address of the shard that this gateway's consumers read")
		}
	}
	c.addr = cmp.Or(c.addr, "127.0.0.1:7650")
	switch {
	case f.NArg() > 0:
		return nil, fmt.Errorf("unexpected argument %q", f.Arg(0))
	case (c.cert == "") != (c.key == ""):
		return nil, errors.New("--tls-cert and --tls-key must be set together")
	case c.transactionCheck < time.Second:
		return nil, errors.New("--transaction-check must be at least 1s")
	case c.classicThreads < 1:
		return nil, errors.New("--classic-threads must be at least 1")
	case c.shutdownTimeout < 0:
		return nil, errors.New("--shutdown-timeout cannot be negative")
	case c.advertise != "" && !isDialable(c.advertise):
		return nil, fmt.Errorf("--advertise %q: expected one HOST:PORT that clients can connect to", c.advertise)
	}
	switch *compress {
	case "auto":
	case "none":
		c.compression = client.CompressNone
	default:
		return nil, fmt.Errorf("--compress %q: expected auto or none", *compress)
	}
	for _, topic := range c.totalOrder {
		if err := bridge.CheckTopic(topic); err != nil {
			return nil, fmt.Errorf("--total-order: %w", err)
		}
	}
	var err error
	if c.delayLevels, err = classic.ParseDelayLevels(*levels); err != nil {
		return nil, fmt.Errorf("--delay-levels: %w", err)
	}
	return c, c.checkListen()
}

func isDialable(addr string) bool {
	host, port, _ := net.SplitHostPort(addr)
	number, err := strconv.ParseUint(port, 10, 16)
	return err == nil && number > 0 && host != "" &&
		!strings.ContainsAny(host, ",;/ ") && !net.ParseIP(host).IsUnspecified()
}

// checkListen applies the broker's rule: other machines may reach only a protected port, unless a flag confirms it.
func (c *config) checkListen() error {
	if c.listenAnywhere || c.keys != "" && c.cert != "" && !c.plaintext {
		return nil
	}
	addr, err := net.ResolveTCPAddr("tcp", c.listen)
	if err != nil {
		return fmt.Errorf("--listen: %w", err)
	}
	if addr.IP.IsLoopback() {
		return nil
	}
	return fmt.Errorf("--listen %s: other machines can reach this address, and could use the broker through it. "+
		"Set --keys and --tls-cert without --allow-plaintext, or confirm a trusted network with --listen-anywhere",
		c.listen)
}

// options reads the files that the flags name. The store is nil without --tls-cert.
func (c *config) options(log *slog.Logger) (o gateway.Options, store *certificate.Store, err error) {
	o = gateway.Options{
		Addr: c.addr, Plaintext: c.plaintext || c.cert == "", Create: c.create, TransactionCheck: c.transactionCheck,
		Shards: c.shards, Advertise: c.advertise, ClassicThreads: c.classicThreads, Logger: log,
		DelayLevels: c.delayLevels, TotalOrderTopics: c.totalOrder, WidenFilters: c.widenFilters,
		Compression: c.compression,
	}
	if o.Client.TLS, err = client.TLSFromEnv(); err != nil {
		return o, nil, err
	}
	if c.keys != "" {
		if o.Keys, err = readKeys(c.keys, log); err != nil {
			return o, nil, err
		}
		if o.Plaintext {
			log.Warn("without TLS, anyone who captures a request can reuse its signature: " +
				"use --tls-cert without --allow-plaintext")
		}
	}
	if c.cert == "" {
		o.TLS, err = temporaryCertificate()
		return o, nil, err
	}
	if store, err = certificate.Open(certificate.Files{Certificate: c.cert, Key: c.key}, log); err != nil {
		return o, nil, err
	}
	o.TLS = store.Config()
	return o, store, nil
}

// temporaryCertificate serves the Java and Go clients, which use TLS by default and accept any certificate.
func temporaryCertificate() (*tls.Config, error) {
	const valid = 10 * 365 * 24 * time.Hour
	authority, err := certificate.NewAuthority("leasemq-gateway", valid)
	if err != nil {
		return nil, err
	}
	pair, err := authority.Broker("leasemq-gateway", []string{"localhost"}, valid)
	if err != nil {
		return nil, err
	}
	cert, err := tls.X509KeyPair(pair.Certificate, pair.Key)
	return &tls.Config{Certificates: []tls.Certificate{cert}}, err
}

func readKeys(path string, log *slog.Logger) (*gateway.Keys, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("--keys: %w", err)
	}
	keys, err := gateway.ParseKeys(string(text))
	if err != nil {
		return nil, fmt.Errorf("--keys %s: %w", path, err)
	}
	if info, err := os.Stat(path); err == nil && info.Mode()&0o004 != 0 {
		log.Warn("every user of this machine can read the access keys", "file", path)
	}
	if names := keys.WithShortSecrets(); len(names) > 0 {
		log.Warn("some access keys have a secret that is short enough to be guessed: replace it with a random one",
			"keys", strings.Join(names, ","), "min_length", secretfile.MinLength)
	}
	return keys, nil
}

// serve runs the gateway until ctx ends.
func (c *config) serve(ctx context.Context, o gateway.Options, certificates *certificate.Store) error {
	log := o.Logger
	listener, err := net.Listen("tcp", c.listen)
	if err != nil {
		return fmt.Errorf("--listen: %w", err)
	}
	defer listener.Close()
	if o.Keys == nil && !listener.Addr().(*net.TCPAddr).IP.IsLoopback() {
		log.Warn("anyone who reaches the gateway can use the broker with the gateway's rights: set --keys")
	}
	ballast := make([]byte, ballastBytes)
	defer runtime.KeepAlive(ballast)
	g, failed := gateway.New(o), make(chan error, 2)
	web := &http.Server{Handler: g.Handler(), ReadHeaderTimeout: 10 * time.Second, IdleTimeout: 2 * time.Minute}
	defer func() {
		ctx, cancel := context.WithTimeout(context.Background(), c.shutdownTimeout)
		defer cancel()
		g.Shutdown(ctx)
		web.Close()
	}()
	addresses := []any{"listen", listener.Addr().String()}
	if c.http != "" {
		l, err := net.Listen("tcp", c.http)
		if err != nil {
			return fmt.Errorf("--http: %w", err)
		}
		addresses = append(addresses, "http", l.Addr().String())
		go func() { failed <- web.Serve(l) }()
	}
	if certificates != nil {
		go certificates.Watch(ctx)
	}
	reload := make(chan os.Signal, 1)
	signal.Notify(reload, syscall.SIGHUP)
	defer signal.Stop(reload)
	go func() { failed <- g.Serve(listener) }()
	log.Info("serving RocketMQ clients", addresses...)
	for {
		select {
		case <-reload:
			c.reload(g, certificates, log)
		case err := <-failed:
			return err
		case <-ctx.Done():
			log.Info("shutting down")
			return nil
		}
	}
}

func (c *config) reload(g *gateway.Gateway, certificates *certificate.Store, log *slog.Logger) {
	if certificates != nil {
		certificates.Reload() // logs the result
	}
	if c.keys == "" {
		return
	}
	keys, err := readKeys(c.keys, log)
	if err != nil {
		log.Error("the previous access keys stay in force", "error", err)
		return
	}
	g.SetKeys(keys)
	log.Info("reloaded the access keys")
}
