package main

import (
	"cmp"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/internal/config/settings"
	"github.com/leasemq/leasemq/internal/server"
	"github.com/leasemq/leasemq/internal/text/nearest"
)

// defineBrokerFlags adds the broker's settings to flags, and binds them to f. Each setting can also come from the
// configuration file or the environment.
func defineBrokerFlags(flags *pflag.FlagSet, f *server.Config) {
	f.Listen = defaultAddr
	flags.Var(portOrNone{(*hostPort)(&f.Listen)}, "listen",
		"address for connections without TLS; port 0 picks a free port, and none allows only TLS. --addr is an alias")
	flags.BoolVar(&f.ListenAnywhere, "listen-anywhere", false,
		"allow ports without TLS on addresses that other machines can reach, and admit their clients "+
			"even if there are no users, except on --api; for trusted networks only")
	defineTLSFlags(flags, &f.TLS)
	defineClusterFlags(flags, &f.Cluster)
	flags.StringVar(&f.Data, "data", "leasemq-data",
		"`DIR` where the broker stores its data; it is created if it does not exist")
	flags.Var(wordIn(&f.Fsync, "always", "interval", "never"), "fsync",
		"flush policy. always: flush before each answer. interval: a power loss can lose about the last 100 ms, "+
			"or 200 ms under heavy load, but kill -9 loses nothing. never: for tests only")
	flags.Var(wordIn(&f.IO, "auto", "mapped", "staged"), "io",
		"how the log and the index are written: mapped uses mmap, staged uses pwrite, and auto keeps the directory's mode. "+
			"A single broker's new directory on ext4 or XFS is usually mapped; the broker logs its mode and the reason")
	flags.Var((*byteSize)(&f.SegmentBytes), "segment-size",
		"size of each log file; an existing data directory keeps its size (default 32MiB)")
	flags.Var((*retentionAge)(&f.Retention), "retention",
		"how long to keep messages after every group is done with them; 0 keeps them forever "+
			"(default: 72h, or less if the disk needs room)")
	flags.Var((*byteSize)(&f.RetentionBytes), "retention-size",
		"log size above which done messages are deleted before --retention ends (default: no limit)")
	flags.Var((*byteSize)(&f.RetentionHardBytes), "retention-hard-size",
		"log size above which the oldest messages are deleted even if a group still needs them; the broker counts "+
			"and logs these (default: never)")
	flags.Var((*byteSize)(&f.SnapshotBytes), "snapshot-every",
		"amount of log, with the index of its blocks, between two snapshots, which bounds what a restart replays; it grows up to fourfold while "+
			"the state is large (default 256MiB)")
	f.Watermark = broker.AutoWatermark
	flags.Var((*watermarkFlag)(&f.Watermark), "watermark",
		"disk usage in percent above which sends are refused. auto keeps free space equal to a ninth of the broker's "+
			"data, but at least 1 GiB and at most a tenth of the disk. 0 keeps only the reserve for acks and snapshots")
	flags.Var(&limitFlag{&f.Limits}, "limit",
		"set a limit, such as sequences=64M; can be repeated. docs/reference/limits.md and 'leasemq stats' "+
			"list the limits")
	flags.StringVar(&f.Shard, "shard", "",
		"`NAME` of the shard that this broker or cluster serves; a new shard stores no messages before 'leasemq shard set' (default: none)")
	flags.BoolVar(&f.AssumeOutbox, "assume-outbox", false,
		"let a wait by unique key look for a job that has not been sent yet, even if no outbox relay has connected")
	flags.StringVar(&f.FirstUser.Name, "first-user", "",
		"`NAME` of a user with all rights that the broker creates at its start if it has no users (default: none)")
	flags.StringVar(&f.FirstUser.PasswordFile, "first-user-password-file", "",
		"`FILE` whose first line is the password with which --first-user is created (default: none)")
	flags.StringVar(&f.HTTP, "http", "",
		"`HOST:PORT` where the console, /metrics, /healthz and /readyz are served; port 0 picks a free port "+
			"(default: nowhere)")
	flags.BoolVar(&f.HTTPTLS, "http-tls", false,
		"serve --http over HTTPS with --tls-cert and --tls-key. Other machines can then connect; they need a user "+
			"for the console and a token for metrics")
	flags.BoolVar(&f.HTTPAnywhere, "http-anywhere", false,
		"let other machines reach --http without TLS and read metrics without a token; without TLS, this "+
			"disables the console on that port")
	flags.StringVar(&f.Console, "console", "",
		"`HOST:PORT` of a further port that serves only the console, without TLS; the usual port is 7656. An address "+
			"that other machines can reach needs --listen-anywhere (default: nowhere)")
	flags.StringSliceVar(&f.HTTPHosts, "http-host", nil,
		"host `NAMES` under which a reverse proxy serves --http, --console or --api, separated by commas (default: only localhost)")
	flags.StringSliceVar(&f.TrustedProxies, "trusted-proxy", nil,
		"IP `ADDRESSES` or networks of reverse proxies, separated by commas; their HTTP requests count as remote, "+
			"and X-Forwarded-For names their clients (default: none)")
	flags.StringVar(&f.MetricsTokenFile, "metrics-token-file", "",
		"`FILE` whose first line is the bearer token that requests for metrics must present (default: this "+
			"machine needs none)")
	flags.StringVar(&f.API, "api", "",
		"`HOST:PORT` of the HTTP API, with which programs send jobs and read their results; the usual port is 7653 "+
			"(default: nowhere)")
	flags.BoolVar(&f.APITLS, "api-tls", false,
		"serve --api over HTTPS with --tls-cert and --tls-key. Other machines can then connect; they need a user")
	flags.Var(&word{&f.APIClientCert, []string{"required", "none"}}, "api-client-cert",
		"whether callers of --api need a certificate from --tls-client-ca, in addition to their password (default: "+
			"required if that CA and --api-tls are set)")
	flags.Var((*compressionFlag)(&f.APICompress), "api-compress",
		"compression of the bodies that are sent through --api: "+compressionUsage)
	flags.StringVar(&f.Profiles, "profile", "",
		"`HOST:PORT` where profiles for go tool pprof are served; use a loopback address (default: nowhere)")
	defineLogFlags(flags, &f.LogLevel, &f.LogFormat)
}

func defineLogFlags(flags *pflag.FlagSet, level, format *string) {
	flags.Var(wordIn(level, "info", "debug", "warn", "error"), "log-level", "lowest severity that is logged")
	flags.Var(wordIn(format, "text", "json"), "log-format", "format of the log lines")
}

func defineTLSFlags(flags *pflag.FlagSet, f *server.TLSConfig) {
	flags.Var((*hostPort)(&f.Listen), "tls-listen",
		"address for TLS connections, in addition to --listen; the usual port is 7651 (default: nowhere)")
	flags.StringVar(&f.Cert, "tls-cert", "",
		"`FILE` with the broker's certificate chain in PEM format; 'leasemq cert dev' creates one for testing")
	flags.StringVar(&f.Key, "tls-key", "",
		"`FILE` with the certificate's private key; only the broker's user or group may have read access")
	flags.StringVar(&f.ClientCA, "tls-client-ca", "",
		"`FILE` with the CA certificates that verify client certificates on --tls-listen and with --api-tls "+
			"(default: clients need none)")
	flags.Var(wordIn(&f.ClientCert, "required", "optional"), "tls-client-cert",
		"whether clients of --tls-listen must present a certificate when --tls-client-ca is set")
}

func defineClusterFlags(flags *pflag.FlagSet, f *server.ClusterConfig) {
	flags.StringVar(&f.Node, "node", "", "`NAME` of this node in --cluster (default: a single broker)")
	flags.StringSliceVar(&f.Members, "cluster", nil,
		"every node of the cluster as `NAME=HOST:PORT` of its peer port, separated by commas; usually 3 or 5 nodes, "+
			"and port 7660 (default: a single broker)")
	flags.StringVar(&f.Listen, "cluster-listen", "",
		"`HOST:PORT` where this node listens for the other nodes, if they reach it through NAT or a container's port "+
			"mapping (default: its address in --cluster)")
	flags.StringVar(&f.SecretFile, "cluster-secret-file", "",
		"`FILE` whose first line is the secret that all nodes share; it needs at least 16 characters (default: none)")
	flags.StringVar(&f.ExtraSecretFile, "cluster-extra-secret-file", "",
		"`FILE` with a second secret that this node accepts from other nodes while the secret is being changed; "+
			"the file may be empty (default: none)")
	flags.Var(wordIn(&f.TLS, "auto", "always", "never"), "cluster-tls",
		"whether traffic between nodes is encrypted, which needs no certificates; auto encrypts unless all addresses "+
			"in --cluster are on the loopback. All nodes must agree")
}

// portOrNone is a flag that takes an address or "none".
type portOrNone struct{ *hostPort }

func (p portOrNone) Type() string { return "HOST:PORT|none" }

func (p portOrNone) String() string {
	if p.hostPort == nil || *p.hostPort == "" {
		return "none"
	}
	return string(*p.hostPort)
}

func (p portOrNone) Set(s string) error {
	if s == "none" {
		*p.hostPort = ""
		return nil
	}
	return p.hostPort.Set(s)
}

// limitFlag is a flag that sets limits of the broker. It takes NAME=COUNT pairs, separated by commas.
type limitFlag struct{ limits *broker.Limits }

var _ settings.Section = (*limitFlag)(nil)

func (f *limitFlag) Type() string    { return "NAME=COUNT" }
func (f *limitFlag) Names() []string { return broker.LimitNames() }
func (f *limitFlag) words() []string { return broker.LimitNames() }

func (f *limitFlag) Named(name string) (value string, set bool) {
	n := f.limits.Named(name)
	_, usual, _ := broker.LimitBounds(name)
	return countText(cmp.Or(n, usual)), n > 0
}

// countText formats a count so that parseSize can read it, as in 32M.
func countText(n int) string {
	if n > 0 && n%(1<<20) == 0 {
		return strconv.Itoa(n>>20) + "M"
	}
	return strconv.Itoa(n)
}

func (f *limitFlag) String() string {
	var given []string
	for _, name := range broker.LimitNames() {
		if value, set := f.Named(name); set {
			given = append(given, name+"="+value)
		}
	}
	return strings.Join(given, ",")
}

func (f *limitFlag) Set(s string) error {
	for one := range strings.SplitSeq(s, ",") {
		name, number, ok := strings.Cut(strings.TrimSpace(one), "=")
		if !ok {
			return fmt.Errorf("a name and a number are needed, like %s=1000; the names are %s",
				broker.LimitNames()[0], strings.Join(broker.LimitNames(), ", "))
		}
		n, err := parseSize(number)
		if err != nil || n != int64(int(n)) {
			return fmt.Errorf("%s: a number like 4194304 or 4M is needed (1 M is 1,048,576)", name)
		}
		if err := f.limits.Set(name, int(n)); err != nil {
			near, _ := nearest.Of(name, broker.LimitNames())
			return fmt.Errorf("%w%s", err, suggestionText(near))
		}
	}
	return nil
}

// watermarkFlag takes "auto", or a number from 0 to 100 with or without "%".
type watermarkFlag int

func (w *watermarkFlag) Type() string { return "PERCENT" }

func (w *watermarkFlag) String() string {
	if *w == broker.AutoWatermark {
		return "auto"
	}
	return strconv.Itoa(int(*w))
}

func (w *watermarkFlag) Set(s string) error {
	if s = strings.TrimSpace(s); strings.EqualFold(s, "auto") {
		*w = broker.AutoWatermark
		return nil
	}
	n, err := strconv.Atoi(strings.TrimSpace(strings.TrimSuffix(s, "%")))
	if err != nil || n < 0 || n > 100 {
		return errors.New("a percentage from 0 to 100, or auto, is needed")
	}
	*w = watermarkFlag(n)
	return nil
}

// retentionAge is the value of --retention as a broker.Retention.Age: 0 if the setting is absent, and negative for
// "forever".
type retentionAge time.Duration

func (*retentionAge) Type() string { return "duration" }

func (r *retentionAge) String() string {
	if *r == 0 {
		return ""
	}
	return max(time.Duration(*r), 0).String()
}

func (r *retentionAge) Set(s string) error {
	var d duration
	if err := d.Set(s); err != nil {
		return err
	}
	*r = cmp.Or(retentionAge(d), -1)
	return nil
}
