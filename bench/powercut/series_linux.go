package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"
)

const (
	// patience limits every wait. It is generous, because the machine may be busy.
	patience = 45 * time.Second
	// keptDir is the subdirectory of the working directory with the logs and files of failed series.
	keptDir = "failed"
)

var scenarios = []string{"broker", "cluster", "commands", "sectors"}

var ioModes = []string{"mapped", "staged"}

// series is a sequence of cuts on one set of file systems.
type series struct {
	*machine
	options
	random *rand.Rand
	log    *os.File       // the output of all processes
	env    []string       // the environment of commands
	counts map[string]int // the cuts by their aims

	nodeArgs [][]string // the command line of each broker; broker i uses disk i
	nodes    []*process
}

// runAllSeries runs the chosen scenarios on the chosen file systems in turn, until there have been enough cuts.
func runAllSeries(ctx context.Context, o options, dir string) (err error) {
	m, err := openMachine(dir)
	if err != nil {
		return err
	}
	defer func() { err = cmp.Or(err, m.powerOff(0)) }()
	fmt.Println("seed", o.seed)
	counts, failed, n := map[string]int{}, 0, 0
	for ; sum(counts) < o.cuts; n++ {
		scenario, fileSystem := o.scenarios[n/len(o.fileSystems)%len(o.scenarios)], o.fileSystems[n%len(o.fileSystems)]
		s := &series{machine: m, options: o, random: rand.New(rand.NewPCG(o.seed, uint64(n))), counts: counts}
		before, began, kept := sum(counts), time.Now(), filepath.Join(dir, keptDir, fmt.Sprint(n+1))
		result, err := s.run(ctx, scenario, fileSystem, kept)
		if _, skipped := errors.AsType[unavailableError](err); skipped && failed == 0 || ctx.Err() != nil {
			return cmp.Or(os.RemoveAll(kept), context.Cause(ctx), err)
		}
		if err != nil {
			failed++
			result = fmt.Sprintf("FAILED: %v\nThe log and the files were kept in %s.", err, kept)
		}
		fmt.Printf("%3d  %-8s  %-4s  %2d cuts in %3.0f s  %s\n", n+1, scenario, fileSystem, sum(counts)-before,
			time.Since(began).Seconds(), strings.ReplaceAll(result, "\n", "\n\t"))
		if sum(counts) == before {
			return errors.New("a series failed before its first cut")
		}
	}
	var aims []string
	for _, aim := range slices.Sorted(maps.Keys(counts)) {
		aims = append(aims, fmt.Sprint(aim, " ", counts[aim]))
	}
	fmt.Printf("%d cuts: %s\n", sum(counts), strings.Join(aims, ", "))
	if failed > 0 {
		return fmt.Errorf("%d of %d series failed with --seed %d", failed, n, o.seed)
	}
	return nil
}

func sum(counts map[string]int) (total int) {
	for _, n := range counts {
		total += n
	}
	return total
}

// run runs a scenario and returns a summary. If it fails, the log and a copy of the disks' files remain in kept.
func (s *series) run(ctx context.Context, scenario, fileSystem, kept string) (summary string, err error) {
	if err := os.MkdirAll(kept, 0o700); err != nil {
		return "", err
	}
	if s.log, err = os.Create(filepath.Join(kept, "output.log")); err != nil {
		return "", err
	}
	defer s.log.Close()
	switch scenario {
	case "broker":
		summary, err = s.runLoad(ctx, fileSystem, 1)
	case "cluster":
		summary, err = s.runLoad(ctx, fileSystem, 3)
	case "commands":
		summary, err = s.runCommands(ctx, fileSystem)
	case "sectors":
		summary, err = s.runSectors(ctx, fileSystem)
	}
	if err == nil {
		return summary, os.RemoveAll(kept)
	}
	// A cut stops the processes, and revives a file system that EIO has shut down.
	keepErr := s.powerCycle(0)
	for i := range s.mounted {
		keepErr = cmp.Or(keepErr, os.CopyFS(filepath.Join(kept, filepath.Base(s.path(i))), os.DirFS(s.path(i))))
	}
	return "", errors.Join(err, keepErr)
}

// damageReport matches the lines with which a broker reports damaged files. No power cut may cause one.
var damageReport = regexp.MustCompile(`(?m)^.*(is damaged|are damaged|has lost an entry|wrong record|cannot be used|the next one is missing).*$`)

// cut cuts the power and restores it. It returns an error if a broker had reported damage.
func (s *series) cut(aim string) error {
	if err := s.powerCycle(s.random.Uint64()); err != nil {
		return err
	}
	s.counts[aim]++
	fmt.Fprintf(s.log, "--- cut %d: %s\n", sum(s.counts), aim)
	if s.verbose {
		fmt.Printf("%s  cut %d: %s\n", time.Now().Format("15:04:05.000"), sum(s.counts), aim)
	}
	return s.checkNodeLogs()
}

func (s *series) checkNodeLogs() error {
	for i, node := range s.nodes {
		if line := damageReport.FindString(node.output()); line != "" {
			return fmt.Errorf("the broker on disk %d reported damage: %s", i, line)
		}
	}
	return nil
}

// await waits until c is closed. It fails if one of the processes ends first.
func await(ctx context.Context, what string, c <-chan struct{}, running ...*process) error {
	ctx, cancel := context.WithTimeoutCause(ctx, patience, fmt.Errorf("waited %v for %s", patience, what))
	defer cancel()
	ended := make(chan *process, len(running))
	for _, p := range running {
		go func() {
			select {
			case <-p.done:
				ended <- p
			case <-ctx.Done():
			}
		}()
	}
	select {
	case <-c:
		return nil
	case p := <-ended:
		return p.endError()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// leasemq runs a command to its end, and returns its output. An exit code other than 0 is an error.
func (s *series) leasemq(ctx context.Context, args ...string) (string, error) {
	p, err := s.start(s.log, s.env, args...)
	if err != nil {
		return "", err
	}
	if err := await(ctx, p.String(), p.done); err != nil {
		return "", err
	}
	if p.exitCode() != 0 {
		return p.output(), p.endError()
	}
	return p.output(), nil
}

// The ports are fixed, because the network namespace is private.
func clientAddr(node int) string { return fmt.Sprint("127.0.0.1:", 27100+node) }
func peerAddr(node int) string   { return fmt.Sprint("127.0.0.1:", 27110+node) }

func (s *series) dataDir(node int) string { return s.path(node, "data") }

// addr returns the client addresses of all brokers.
func (s *series) addr() string {
	var addrs []string
	for i := range s.nodeArgs {
		addrs = append(addrs, clientAddr(i))
	}
	return strings.Join(addrs, ",")
}

// configure sets the command lines of one broker or of a cluster.
func (s *series) configure(nodes int, flags ...string) error {
	var members []string
	for i := range nodes {
		members = append(members, fmt.Sprintf("n%d=%s", i, peerAddr(i)))
	}
	s.nodeArgs = nil
	for i := range nodes {
		args := append([]string{"broker", "--data", s.dataDir(i), "--listen", clientAddr(i), "--fsync", s.fsync}, flags...)
		if nodes > 1 {
			args = append(args, "--node", fmt.Sprint("n", i), "--cluster", strings.Join(members, ","), "--cluster-secret-file", "secret")
		}
		s.nodeArgs = append(s.nodeArgs, args)
	}
	s.env = []string{"LEASEMQ_ADDR=" + s.addr()}
	return os.WriteFile(filepath.Join(s.dir, "secret"), []byte("a secret for tests only"), 0o600)
}

// startNode starts a broker in a random I/O mode, and does not wait for it.
func (s *series) startNode(i int) (*process, error) {
	mode := s.ioModes[s.random.IntN(len(s.ioModes))]
	return s.start(s.log, nil, append(slices.Clip(s.nodeArgs[i]), "--io", mode)...)
}

// startNodes starts all brokers, and does not wait for them.
func (s *series) startNodes() error {
	s.nodes = nil
	for i := range s.nodeArgs {
		node, err := s.startNode(i)
		if err != nil {
			return err
		}
		s.nodes = append(s.nodes, node)
	}
	return nil
}

// boot starts all brokers and waits until they listen.
func (s *series) boot(ctx context.Context) error {
	err := s.startNodes()
	for _, node := range s.nodes {
		if err == nil {
			err = await(ctx, "the start of a broker", node.listening, s.nodes...)
		}
	}
	return err
}

// shutDown shuts all brokers down gracefully.
func (s *series) shutDown(ctx context.Context) error {
	for _, node := range s.nodes {
		node.signal(syscall.SIGTERM)
	}
	for _, node := range s.nodes {
		if err := await(ctx, "a graceful shutdown", node.done); err != nil {
			return err
		}
		if node.exitCode() != 0 {
			return node.endError()
		}
	}
	return nil
}

// verify runs "log verify" on each data directory.
func (s *series) verify(ctx context.Context) error {
	for i := range s.nodeArgs {
		if err := s.verifyDir(ctx, s.dataDir(i)); err != nil {
			return err
		}
	}
	return nil
}

var finding = regexp.MustCompile(`(?m)^FINDING .*$`)

func (s *series) verifyDir(ctx context.Context, dir string) error {
	output, err := s.leasemq(ctx, "log", "verify", "--data", dir)
	if line := finding.FindString(output); line != "" {
		return fmt.Errorf("log verify: %s", line)
	}
	return err
}
