// Command peers compares leasemq with other brokers, by running the same workloads against each in turn on one machine:
//
//	go run -C bench/peers . --quick
//
// Each round runs leasemq and then every peer, so the ratios compare the medians of interleaved runs. README.md explains
// how each peer is set up, and what cannot be compared.
package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/leasemq/leasemq/internal/bench/events"
	"github.com/leasemq/leasemq/internal/bench/slow"
	"github.com/leasemq/leasemq/internal/system/cpusteal"
)

type options struct {
	quick       bool
	peers, work string
	batches     string
	rounds      int
	seconds     time.Duration
	flushed     time.Duration
	sustained   time.Duration
	toDisk      time.Duration
	warmUp      time.Duration
	laps        int
	lapMiB      int64
	dir, output string
	install     bool
	tls         bool
	cluster     bool
	chart       string
	gateway     bool
	leases      bool
	svg         string
	classic     bool
	program     string
	bodies      string
	codecs      string
	slow        slow.Setting
}

// runAsChild runs a NATS server or a worker and exits, if this process was started for that purpose.
func runAsChild() {
	var err error
	if port := os.Getenv(natsEnv); port != "" {
		err = serveNATS(port)
	} else if setup := os.Getenv(workerEnv); setup != "" {
		if failure := runWorker(context.Background(), setup); failure != nil {
			err = json.NewEncoder(os.Stdout).Encode(workerEvent{Kind: workerExited, Failure: failure.Error()})
		}
	} else {
		return
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "peers: child process:", err)
		os.Exit(1)
	}
	os.Exit(0)
}

func main() {
	runAsChild()
	o := flags()
	if o.chart != "" {
		svg, err := chartOfFiles(strings.Split(o.chart, ","))
		if err == nil {
			_, err = os.Stdout.Write(svg)
		}
		if err != nil {
			fmt.Fprintln(os.Stderr, "peers:", err)
			os.Exit(1)
		}
		return
	}
	debug.SetGCPercent(400) // the load generator shares the CPUs with the server
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := measure(ctx, o); err != nil {
		if ctx.Err() != nil {
			err = errors.New("interrupted")
		}
		fmt.Fprintln(os.Stderr, "peers:", err)
		os.Exit(1)
	}
}

// flags reads the command line.
func flags() *options {
	o := new(options)
	flag.BoolVar(&o.quick, "quick", false, "NATS and Redis, two workloads, short runs")
	flag.StringVar(&o.peers, "peers", "", "which, by the beginnings of their names: nats,redis; none: leasemq alone (default: all that can be run)")
	flag.StringVar(&o.work, "work", "", "which workloads: send,consume (default: all)")
	flag.StringVar(&o.batches, "batches", "64,256,512",
		"messages per batch that each system tries in send and consume, of 64, 128, 256 and 512; its best size counts")
	flag.IntVar(&o.rounds, "rounds", 3, "runs of each")
	flag.DurationVar(&o.seconds, "seconds", 10*time.Second, "length of a run")
	flag.DurationVar(&o.flushed, "flushed-seconds", 30*time.Second, "length of a run of which the answers wait for the disk")
	flag.DurationVar(&o.sustained, "sustained-seconds", time.Minute, "length of a run of send-sustained and send-100")
	flag.DurationVar(&o.toDisk, "to-disk-seconds", 10*time.Second, "length of a run of send-to-disk, after the disk has begun to write")
	flag.DurationVar(&o.warmUp, "warm-up", 2*time.Minute, "thrown-away work for a server that gets faster as it runs, as a JVM does")
	flag.IntVar(&o.laps, "laps", 10, "laps of a run that has laps")
	flag.Int64Var(&o.lapMiB, "lap-mib", 200, "size of a lap or of a singly sent backlog in MiB; smaller ones are for trying things out")
	flag.BoolVar(&o.install, "install", false, "on Debian, as root: install what is missing first, without starting it as a service")
	flag.BoolVar(&o.tls, "tls", false, "connect with TLS; only NATS is measured beside leasemq then")
	flag.BoolVar(&o.gateway, "gateway", false, "compare leasemq-gateway with RocketMQ, using the official Java client")
	flag.BoolVar(&o.leases, "leases", false, "compare hand-over times and repeated jobs instead of rates")
	flag.StringVar(&o.svg, "svg", "", "also draw the results as a chart in this file")
	flag.BoolVar(&o.classic, "classic", false, "compare leasemq-gateway with RocketMQ, using the classic Java client")
	flag.BoolVar(&o.cluster, "cluster", false,
		"measure three nodes, beside NATS with three replicas (--peers nats) and three single brokers (--peers single)")
	flag.StringVar(&o.program, "program", "", "the leasemq binary to measure (default: one is built from this repository)")
	flag.StringVar(&o.dir, "dir", "", "where the servers' directories are made (default: the system's place for temporary files)")
	flag.StringVar(&o.output, "o", "text", "text, markdown or json")
	flag.StringVar(&o.chart, "chart", "", "instead of measuring, print an SVG chart of these JSON reports: a.json,b.json")
	flag.StringVar(&o.bodies, "bodies", "random", "random, or json for events that vary")
	flag.StringVar(&o.codecs, "codecs", "lz4,snappy,zstd,none", "those that Kafka tries with JSON; its best one counts")
	o.slow.AddFlags(flag.CommandLine)
	flag.Parse()
	var given []string
	flag.Visit(func(f *flag.Flag) { given = append(given, f.Name) })
	if err := o.check(given, flag.Args()); err != nil {
		fmt.Fprintln(os.Stderr, "peers:", err)
		os.Exit(2)
	}
	if o.quick {
		for name, value := range map[string]string{
			"peers": "nats,redis", "work": "send,consume", "batches": "512", "rounds": "2", "seconds": "3s", "laps": "3", "lap-mib": "100",
		} {
			if !slices.Contains(given, name) {
				flag.Set(name, value)
			}
		}
	}
	return o
}

// check finds mistakes in the command line before a run of minutes or hours begins. given names the flags that it set.
func (o *options) check(given, arguments []string) error {
	switch {
	case len(arguments) > 0:
		return fmt.Errorf("unexpected argument %q; --help lists the flags", arguments[0])
	case !slices.Contains([]string{"text", "markdown", "json"}, o.output):
		return fmt.Errorf("-o must be text, markdown or json, not %q", o.output)
	case o.cluster && o.tls:
		return errors.New("--cluster cannot be combined with --tls")
	case o.svg != "" && (o.gateway || o.classic):
		return errors.New("--gateway and --classic have no chart for --svg")
	case o.bodies != "random" && o.bodies != "json":
		return fmt.Errorf("--bodies must be random or json, not %q", o.bodies)
	case (o.gateway || o.classic) && (o.bodies == "json" || o.slow.NeedsMachine()):
		return errors.New("--gateway and --classic take no JSON bodies, delays, disk rate or --isolate")
	case slices.Contains(given, "codecs") && o.bodies != "json":
		return errors.New("--codecs needs --bodies json")
	}
	if err := o.slow.Check(); err != nil {
		return err
	}
	for name := range strings.SplitSeq(o.codecs, ",") {
		if _, known := kafkaCodecs[name]; !known {
			return fmt.Errorf("--codecs: %q is not lz4, snappy, zstd or none", name)
		}
	}
	if _, err := parseBatches(o.batches); err != nil {
		return err
	}
	if _, err := os.Stat(filepath.Dir(o.svg)); err != nil {
		return fmt.Errorf("--svg: %w", err)
	}
	for _, name := range given {
		if o.leases && !slices.Contains([]string{"leases", "peers", "work", "install", "program", "dir", "o", "svg"}, name) {
			return fmt.Errorf("--%s does not apply to --leases", name)
		}
	}
	for name := range strings.SplitSeq(o.peers, ",") {
		matches := func(p peer) bool { return chosen(name, p.name()) }
		if name != "none" && !slices.ContainsFunc(o.candidates(ours{}), matches) {
			return fmt.Errorf("--peers: this comparison has no peer %q", name)
		}
	}
	for id := range strings.SplitSeq(o.work, ",") {
		known := slices.ContainsFunc(workloads(), func(w workload) bool { return w.id == id })
		if o.leases {
			known = slices.Contains(rowOrder, id)
		}
		if id != "" && !known {
			return fmt.Errorf("--work: there is no workload %q", id)
		}
	}
	return nil
}

// candidates returns the peers of the selected comparison.
func (o *options) candidates(single ours) []peer {
	switch {
	case o.leases:
		return []peer{kafka{}, rocketMQ{}, natsPeer{}}
	case o.cluster:
		return []peer{natsCluster{flushes: true}, natsCluster{}, sideBySide{ours: single}}
	}
	return everyPeer()
}

func measure(ctx context.Context, o *options) (err error) {
	dir, err := os.MkdirTemp(o.dir, "leasemq-peers-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	if o.tls {
		if err := makeSecured(dir); err != nil {
			return err
		}
		o.peers = "nats"
	}
	root, err := filepath.Abs("../..")
	if err != nil {
		return err
	}
	if o.gateway {
		return compareGateway(ctx, o, root, dir)
	}
	if o.classic {
		return compareClassic(ctx, o, root, dir)
	}
	single := ours{program: cmp.Or(o.program, os.Getenv(programEnv))}
	if single.program == "" {
		single.program = filepath.Join(dir, "leasemq")
		if err := build(root, single.program); err != nil {
			return err
		}
	}
	if o.slow.NeedsMachine() && !isOnSlowMachine() {
		if o.install {
			available(ctx, o, &report{Skipped: map[string]string{}, Versions: map[string]string{}}, o.candidates(single))
		}
		return repeatOnSlowMachine(ctx, o.slow, single.program, dir)
	}
	me := peer(single)
	if o.cluster {
		me = oursCluster{single}
	}
	r := &report{
		Machine: thisMachine(root, dir), Skipped: map[string]string{}, Flags: map[string]string{},
		Versions: map[string]string{me.name(): me.version()},
	}
	if r.Slowness, err = measuredSlowness(); err != nil {
		return err
	}
	flag.Visit(func(f *flag.Flag) { r.Flags[f.Name] = f.Value.String() })
	peers := available(ctx, o, r, o.candidates(single))
	var failure error
	if o.leases {
		before := cpusteal.Now()
		r.Leases, failure = compareLeases(ctx, publishedScenario().only(o.work), append([]peer{me}, peers...), dir)
		r.Stolen = stolenSince(before)
	} else {
		compareRates(ctx, o, r, me, peers, dir)
	}
	switch o.output { // print even after an interrupt, which may come after hours
	case "json":
		e := json.NewEncoder(os.Stdout)
		e.SetIndent("", "  ")
		err = e.Encode(r)
	default:
		r.text(os.Stdout, o.output == "markdown")
	}
	if err = errors.Join(err, failure, ctx.Err()); err != nil || o.svg == "" {
		return err
	}
	svg, err := r.chart()
	if err != nil {
		return err
	}
	return os.WriteFile(o.svg, svg, 0o644)
}

// stolenSince returns the percentage of CPU time that the host has withheld, or 0 if it is unknown.
func stolenSince(before cpusteal.Sample) float64 {
	percent, _ := cpusteal.Now().PercentSince(before)
	return percent
}

// compareRates runs the requested workloads, and adds their results to r.
func compareRates(ctx context.Context, o *options, r *report, me peer, peers []peer, dir string) {
	var works []workload
	for _, w := range workloads() {
		applies := o.cluster && w.flushed || !o.cluster && !w.failsOver // a cluster always flushes
		asked := slices.Contains(strings.Split(o.work, ","), w.id)
		if asked && !applies {
			r.Skipped[w.id] = "--cluster runs fail-over and the flushed workloads, and fail-over needs --cluster"
		}
		if !applies || !asked && o.work != "" {
			continue
		}
		if o.slow.DiskMBps > 0 && !w.flushed {
			r.Skipped[w.id] = "--disk-rate would not limit a peer that leaves its writes to the kernel"
			continue
		}
		w.batches, _ = parseBatches(o.batches) // check has validated them
		if o.bodies == "json" {
			w.events, w.codecs = events.Pool(w.size), strings.Split(o.codecs, ",")
		}
		works = append(works, w)
	}
	ofPeers := slices.DeleteFunc(slices.Clone(works), func(w workload) bool { return w.alone })
	if i := slices.Index(peers, peer(kafka{})); i >= 0 && len(ofPeers) > 0 {
		if k, err := warmKafka(ctx, o, ofPeers, dir); err != nil {
			r.Skipped[k.name()] = err.Error()
			peers = slices.Delete(peers, i, i+1)
		} else {
			defer k.warm.kill()
			peers[i] = k
		}
	}
	before := cpusteal.Now()
	for _, w := range works {
		compare(ctx, o, r, w, me, peers, dir)
	}
	r.Stolen = stolenSince(before)
}

func everyPeer() []peer {
	return []peer{natsPeer{}, redisPeer{}, kafka{}, rocketMQ{}}
}

// available returns the requested peers that can run, and installs missing ones with --install. It records in the
// report why the others are skipped.
func available(ctx context.Context, o *options, r *report, all []peer) (peers []peer) {
	for _, p := range all {
		if !chosen(o.peers, p.name()) {
			continue
		}
		why := p.missing()
		if why != "" && o.install {
			if err := p.install(ctx); err != nil {
				why = "it could not be installed: " + err.Error()
			} else {
				why = p.missing()
			}
		}
		if why != "" {
			r.Skipped[p.name()] = why
			continue
		}
		r.Versions[p.name()] = p.version()
		peers = append(peers, p)
	}
	return peers
}

// chosen reports whether name begins with an entry of the comma-separated list. An empty list selects every name.
func chosen(list, name string) bool {
	return list == "" || slices.ContainsFunc(strings.Split(list, ","), func(s string) bool {
		return strings.HasPrefix(strings.ToLower(name), strings.ToLower(s))
	})
}

// compare runs a workload with leasemq and with every peer in each round.
func compare(ctx context.Context, o *options, r *report, w workload, me peer, peers []peer, dir string) {
	type entry struct {
		peer peer
		*result
	}
	if w.alone {
		peers = nil
	}
	var entries []entry
	for _, p := range append([]peer{me}, peers...) {
		ways := p.ways(w)
		if len(ways) == 0 {
			r.Results = append(r.Results, &result{Work: w.id, Peer: p.name(), Skipped: "this work does not apply to it"})
		}
		for _, way := range ways {
			e := entry{p, &result{Work: w.id, Peer: p.name(), Way: way, Durability: p.durability(w.flushed)}}
			entries = append(entries, e)
			r.Results = append(r.Results, e.result)
		}
	}
	for range o.rounds {
		for _, e := range entries {
			if ctx.Err() != nil {
				return
			}
			if e.Skipped != "" {
				continue
			}
			once(ctx, o, w, e.peer, e.result, dir)
		}
	}
}

// once performs one run and adds it to r. A failure marks r as skipped, so that the peer is not run again.
func once(ctx context.Context, o *options, w workload, p peer, r *result, dir string) {
	do := runOne
	if s, ok := p.(sideBySide); ok {
		do = s.run
	}
	before := cpusteal.Now()
	f, err := do(ctx, o, w, p, r.Way, dir)
	f.Stolen = stolenSince(before)
	switch {
	case ctx.Err() != nil:
		return
	case err != nil:
		r.Skipped = err.Error()
		fmt.Fprintf(os.Stderr, "%-16s %-24s %-14s failed: %v\n", w.id, p.name(), r.Way, err)
		return
	}
	r.Rounds = append(r.Rounds, f)
	fmt.Fprintf(os.Stderr, "%-16s %-24s %-14s", w.id, p.name(), r.Way)
	for _, c := range withByteColumns(columns(w), f) {
		fmt.Fprintf(os.Stderr, " %s %s%s", c.title, c.text(c.metric(&f)), c.unit)
	}
	fmt.Fprintf(os.Stderr, " (%.0f%% stolen)\n", f.Stolen)
}

func runOne(ctx context.Context, o *options, w workload, p peer, way, dir string) (f metrics, err error) {
	data, err := os.MkdirTemp(dir, "data-")
	if err != nil {
		return f, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(data), syncDir(dir)) }()
	if k, ok := p.(kafka); ok {
		p = k.tunedFor(w, way)
	}
	ctx, endRun := context.WithCancel(ctx)
	defer endRun()
	running, err := p.start(ctx, data, w.flushed)
	if err != nil {
		return f, err
	}
	defer func() { err = errors.Join(err, running.stop()) }()
	ready, cancel := context.WithTimeout(ctx, readyPatience)
	defer cancel()
	if err := running.prepare(ready, queueName); err != nil {
		return f, err
	}
	b := &run{broker: running, way: way, w: w, dir: data, seconds: o.seconds, laps: o.laps, lapMessages: o.lapMiB << 10}
	switch {
	case w.flushed:
		b.seconds = o.flushed
	case w.id == "send-sustained", w.id == "send-100":
		b.seconds = o.sustained
	case w.id == "send-to-disk":
		b.seconds = o.toDisk
	}
	if p.warms() {
		if err := b.warmUp(ctx, o.warmUp); err != nil {
			return f, fmt.Errorf("warming up: %w", err)
		}
	}
	switch {
	case !o.slow.NeedsMachine():
		f, err = w.run(ctx, b)
	case o.cluster:
		f, err = b.runAndCountBytes(ctx, clusterNodes)
	default:
		f, err = b.runAndCountBytes(ctx, 1)
	}
	if err != nil || w.failsOver {
		return f, err
	}
	return f, b.settled(ctx)
}
