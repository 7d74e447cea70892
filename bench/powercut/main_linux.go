package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/spf13/cobra"
)

const (
	module = "github.com/leasemq/leasemq"
	// workDirEnv is set for the process in the namespaces. It names the directory with the binaries and mount points.
	workDirEnv = "POWERCUT_WORK_DIR"
)

type options struct {
	cuts                         int
	seed                         uint64
	binary, fsync                string
	fileSystems, scenarios, aims []string
	ioModes                      []string
	verbose                      bool
}

// unavailableError says what this machine lacks.
type unavailableError struct {
	need  string
	cause error
}

func (e unavailableError) Error() string {
	return fmt.Sprintf("real power cuts need %s: %v", e.need, e.cause)
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	err := command().ExecuteContext(ctx)
	if _, skipped := errors.AsType[unavailableError](err); skipped {
		fmt.Println("SKIPPED:", err)
	} else if err != nil {
		if err != errReported {
			fmt.Fprintln(os.Stderr, "powercut:", err)
		}
		os.Exit(1)
	}
}

// errReported means that the process in the namespaces has failed and has said why.
var errReported = errors.New("the run failed")

func command() *cobra.Command {
	var o options
	c := &cobra.Command{
		Use:           "powercut",
		Short:         "Cut the power under brokers on real file systems, and check that nothing confirmed is lost",
		Args:          cobra.NoArgs,
		SilenceErrors: true,
		SilenceUsage:  true,
		RunE: func(c *cobra.Command, _ []string) error {
			if dir := os.Getenv(workDirEnv); dir != "" {
				return runAllSeries(c.Context(), o, dir)
			}
			if err := o.check(); err != nil {
				return err
			}
			return launch(c.Context(), o)
		},
	}
	flags := c.Flags()
	flags.IntVar(&o.cuts, "cuts", 200, "minimum number of cuts")
	flags.Uint64Var(&o.seed, "seed", 0, "seed of the random choices; 0 picks one")
	flags.StringVar(&o.binary, "binary", "", "`PATH` of the leasemq binary to test (default: build it from this module)")
	flags.StringVar(&o.fsync, "fsync", "always", "flush policy of the brokers; any loss is a violation, even if the policy allows it")
	flags.StringSliceVar(&o.fileSystems, "fs", fileSystems, "file systems to use")
	flags.StringSliceVar(&o.ioModes, "io", ioModes, "I/O modes, of which each start of a broker picks one")
	flags.StringSliceVar(&o.scenarios, "scenario", scenarios, "scenarios to run")
	flags.StringSliceVar(&o.aims, "aim", aimNames(), "when to cut in the scenarios broker and cluster")
	flags.BoolVarP(&o.verbose, "verbose", "v", false, "print each cut")
	return c
}

func (o *options) check() error {
	if o.cuts < 1 {
		return errors.New("--cuts must be at least 1")
	}
	return cmp.Or(
		checkChoices("fs", o.fileSystems, fileSystems),
		checkChoices("io", o.ioModes, ioModes),
		checkChoices("scenario", o.scenarios, scenarios),
		checkChoices("aim", o.aims, aimNames()),
	)
}

func checkChoices(flag string, chosen, known []string) error {
	if len(chosen) == 0 || slices.ContainsFunc(chosen, func(s string) bool { return !slices.Contains(known, s) }) {
		return fmt.Errorf("--%s must be one or more of %s", flag, strings.Join(known, ", "))
	}
	return nil
}

// launch builds the programs, starts fusedisk, and runs this command again in private namespaces. fusedisk stays
// outside: as the last process of the mount namespace, it would have to serve its own unmount.
func launch(ctx context.Context, o options) (err error) {
	if uid := os.Geteuid(); uid != 0 {
		return unavailableError{"root", fmt.Errorf("the user ID is %d", uid)}
	}
	for _, name := range o.fileSystems {
		if _, err := exec.LookPath("mkfs." + name); err != nil {
			return unavailableError{"mkfs." + name, err}
		}
	}
	fd, err := syscall.Open("/dev/fuse", syscall.O_RDWR|syscall.O_CLOEXEC, 0) // os.Open would make it nonblocking
	if err != nil {
		return unavailableError{"FUSE", fmt.Errorf("/dev/fuse: %w", err)}
	}
	fuse := os.NewFile(uintptr(fd), "/dev/fuse")
	dir, err := os.MkdirTemp("", "leasemq-powercut-")
	if err != nil {
		return err
	}
	defer func() {
		if kept, _ := os.ReadDir(filepath.Join(dir, keptDir)); len(kept) == 0 {
			err = cmp.Or(err, os.RemoveAll(dir))
		}
	}()
	if err := build(ctx, dir, o.binary); err != nil {
		return err
	}

	pair, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	serverEnd, rigEnd := os.NewFile(uintptr(pair[0]), "control"), os.NewFile(uintptr(pair[1]), "control")
	server := exec.Command(filepath.Join(dir, "fusedisk"))
	server.Stderr, server.ExtraFiles = os.Stderr, []*os.File{fuse, serverEnd}
	server.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // it must outlive a Ctrl-C
	if err := server.Start(); err != nil {
		return err
	}
	defer server.Wait()
	rig := exec.CommandContext(ctx, "/proc/self/exe", append(os.Args[1:], fmt.Sprint("--seed=", cmp.Or(o.seed, rand.Uint64())))...)
	rig.Env = append(os.Environ(), workDirEnv+"="+dir)
	rig.Stdout, rig.Stderr, rig.ExtraFiles = os.Stdout, os.Stderr, []*os.File{fuse, rigEnd}
	rig.SysProcAttr = &syscall.SysProcAttr{
		Unshareflags: syscall.CLONE_NEWNS | syscall.CLONE_NEWNET, // Go also makes all mounts private
		Pdeathsig:    syscall.SIGTERM,
	}
	rig.Cancel = func() error { return rig.Process.Signal(syscall.SIGTERM) }
	err = rig.Start()
	for _, f := range []*os.File{fuse, serverEnd, rigEnd} {
		f.Close()
	}
	if err != nil {
		return unavailableError{"mount and network namespaces", err}
	}
	if err = rig.Wait(); rig.ProcessState.ExitCode() == 1 {
		return errReported
	}
	return err
}

// build puts the programs fusedisk and leasemq into dir. If binary is set, leasemq is a link to it.
func build(ctx context.Context, dir, binary string) error {
	root, err := exec.CommandContext(ctx, "go", "list", "-m", "-f", "{{.Dir}}", module).Output()
	if err != nil {
		return fmt.Errorf("cannot find the source of %s; run the command in its repository: %w", module, err)
	}
	packages := []string{"bench/powercut/fusedisk"}
	if binary == "" {
		packages = append(packages, "cmd/leasemq")
	} else {
		if binary, err = exec.LookPath(binary); err == nil {
			binary, err = filepath.Abs(binary)
		}
		if err = cmp.Or(err, os.Symlink(binary, filepath.Join(dir, "leasemq"))); err != nil {
			return fmt.Errorf("--binary: %w", err)
		}
	}
	for _, p := range packages {
		c := exec.CommandContext(ctx, "go", "build", "-C", filepath.Join(strings.TrimSpace(string(root)), p), "-o", dir)
		if out, err := c.CombinedOutput(); err != nil {
			return fmt.Errorf("cannot build %s: %w\n%s", p, err, out)
		}
	}
	return nil
}
