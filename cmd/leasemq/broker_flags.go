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
	"github.com/leasemq/leasemq/internal/text/nearest"
)

type brokerFlags struct {
	listen           hostPort // empty if there is no port without TLS
	listenAnywhere   bool
	tls              tlsFlags
	cluster          clusterFlags
	data             string
	profiles         string
	http             string
	httpTLS          bool
	httpAnywhere     bool
	httpHosts        []string
	console          string
	firstUser        firstUserFlags
	metricsToken     string
	api              string
	apiTLS           bool
	apiClientCert    choice // empty if the setting is not given
	trustedProxies   []string
	shard            string
	assumeOutbox     bool
	fsync, io        choice
	segment          byteSize
	level, logFormat choice

	retention                         time.Duration
	retentionSize, hardSize, snapshot byteSize
	watermark                         watermarkFlag
	limits                            limitFlag
}

// define adds the broker's settings to flags. Each setting can also come from the configuration file or the
// environment. A setting that can change at run time also needs an entry in reloads.
func (f *brokerFlags) define(flags *pflag.FlagSet) {
	f.fsync = oneOf("always", "interval", "never")
	f.io = oneOf("auto", "mapped", "staged")
	f.level, f.logFormat = oneOf("info", "debug", "warn", "error"), oneOf("text", "json")
	f.listen = defaultAddr
	flags.Var(portOrNone{&f.listen}, "listen",
		"address for connections without TLS; port 0 picks a free port, and none allows only TLS. --addr is an alias")
	flags.BoolVar(&f.listenAnywhere, "listen-anywhere", false,
		"allow ports without TLS on addresses that other machines can reach, and admit their clients "+
			"even if there are no users, except on --api; for trusted networks only")
	f.tls.define(flags)
	f.cluster.define(flags)
	flags.StringVar(&f.data, "data", "leasemq-data",
		"`DIR` where the broker stores its data; it is created if it does not exist")
	flags.Var(&f.fsync, "fsync",
		"flush policy. always: flush before each answer. interval: a power loss can lose about the last 100 ms, "+
			"or 200 ms under heavy load, but kill -9 loses nothing. never: for tests only")
	flags.Var(&f.io, "io",
		"how the log and the index are written: mapped uses mmap, staged uses pwrite, and auto keeps the directory's mode. "+
			"A single broker's new directory on ext4 or XFS is usually mapped; the broker logs its mode and the reason")
	flags.Var(&f.segment, "segment-size",
		"size of each log file; an existing data directory keeps its size (default 32MiB)")
	durationVar(flags, &f.retention, "retention", 72*time.Hour,
		"how long to keep messages after every group is done with them; 0 keeps them forever")
	flags.Var(&f.retentionSize, "retention-size",
		"log size above which done messages are deleted before --retention ends (default: no limit)")
	flags.Var(&f.hardSize, "retention-hard-size",
		"log size above which the oldest messages are deleted even if a group still needs them; the broker counts "+
			"and logs these (default: never)")
	flags.Var(&f.snapshot, "snapshot-every",
		"amount of log between two snapshots, which bounds what a restart replays; it grows up to fourfold while "+
			"the state is large (default 256MiB)")
	f.watermark = broker.AutoWatermark
	flags.Var(&f.watermark, "watermark",
		"disk usage in percent above which sends are refused. auto keeps free space equal to a ninth of the broker's "+
			"data, but at least 1 GiB and at most a tenth of the disk. 0 keeps only the reserve for acks and snapshots")
	flags.Var(&f.limits, "limit",
		"set a limit, such as sequences=64M; can be repeated. docs/reference/limits.md and 'leasemq stats' "+
			"list the limits")
	flags.StringVar(&f.shard, "shard", "",
		"`NAME` of the shard that this broker or cluster serves; a new shard stores no messages before 'leasemq shard set' (default: none)")
	flags.BoolVar(&f.assumeOutbox, "assume-outbox", false,
		"let a wait by unique key look for a job that has not been sent yet, even if no outbox relay has connected")
	flags.StringVar(&f.firstUser.name, "first-user", "",
		"`NAME` of a user with all rights that the broker creates at its start if it has no users (default: none)")
	flags.StringVar(&f.firstUser.passwordFile, "first-user-password-file", "",
		"`FILE` whose first line is the password with which --first-user is created (default: none)")
	flags.StringVar(&f.http, "http", "",
		"`HOST:PORT` where the console, /metrics, /healthz and /readyz are served; port 0 picks a free port "+
			"(default: nowhere)")
	flags.BoolVar(&f.httpTLS, "http-tls", false,
		"serve --http over HTTPS with --tls-cert and --tls-key. Other machines can then connect; they need a user "+
			"for the console and a token for metrics")
	flags.BoolVar(&f.httpAnywhere, "http-anywhere", false,
		"let other machines reach --http without TLS and read metrics without a token; without TLS, this "+
			"disables the console on that port")
	flags.StringVar(&f.console, "console", "",
		"`HOST:PORT` of a further port that serves only the console, without TLS; the usual port is 7656. An address "+
			"that other machines can reach needs --listen-anywhere (default: nowhere)")
	flags.StringSliceVar(&f.httpHosts, "http-host", nil,
		"host `NAMES` under which a reverse proxy serves --http, --console or --api, separated by commas (default: only localhost)")
	flags.StringSliceVar(&f.trustedProxies, "trusted-proxy", nil,
		"IP `ADDRESSES` or networks of reverse proxies, separated by commas; --http and --api take the address of "+
			"their clients from X-Forwarded-For (default: none)")
	flags.StringVar(&f.metricsToken, "metrics-token-file", "",
		"`FILE` whose first line is the bearer token that requests for metrics must present (default: this "+
			"machine needs none)")
	flags.StringVar(&f.api, "api", "",
		"`HOST:PORT` of the HTTP API, with which programs send jobs and read their results; the usual port is 7653 "+
			"(default: nowhere)")
	flags.BoolVar(&f.apiTLS, "api-tls", false,
		"serve --api over HTTPS with --tls-cert and --tls-key. Other machines can then connect; they need a user")
	f.apiClientCert = choice{from: []string{"required", "none"}}
	flags.Var(&f.apiClientCert, "api-client-cert",
		"whether callers of --api need a certificate from --tls-client-ca, in addition to their password (default: "+
			"required if that CA and --api-tls are set)")
	flags.StringVar(&f.profiles, "profile", "",
		"`HOST:PORT` where profiles for go tool pprof are served; use a loopback address (default: nowhere)")
	flags.Var(&f.level, "log-level", "lowest severity that is logged")
	flags.Var(&f.logFormat, "log-format", "format of the log lines")
}

// limitFlag is a flag that sets limits of the broker. It takes NAME=COUNT pairs, separated by commas.
type limitFlag struct{ limits broker.Limits }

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
