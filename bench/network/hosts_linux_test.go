package network

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// insideEnv is set where the tests run in a user namespace of their own.
const insideEnv = "LEASEMQ_TEST_IN_USER_NAMESPACE"

// isolatedEnv is set in the process that isolated starts. That process exits with skippedCode to skip the test.
const (
	isolatedEnv = "LEASEMQ_TEST_ISOLATED"
	skippedCode = 77
)

// asRoot reports whether this process may create network namespaces. If not, it runs the test in another process with a
// user namespace, and returns false. If that is not permitted either, the test is skipped.
func asRoot(t *testing.T) bool {
	t.Helper()
	_, err := newHost()
	if err == nil {
		return true
	}
	if os.Getenv(insideEnv) != "" || !errors.Is(err, unix.EPERM) {
		t.Skipf("no network namespaces here: %v", err)
	}
	c := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$", "-test.v", "-test.timeout=5m")
	c.Env = append(os.Environ(), insideEnv+"=1")
	c.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags:  syscall.CLONE_NEWUSER | syscall.CLONE_NEWNET, // it may not return to a network of others
		UidMappings: []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Getuid(), Size: 1}},
		GidMappings: []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Getgid(), Size: 1}},
		Pdeathsig:   syscall.SIGKILL,
	}
	out, err := c.CombinedOutput()
	switch {
	case len(out) == 0:
		t.Skipf("no user namespaces here: %v", err)
	case err != nil:
		t.Fatalf("in a user namespace: %v\n%s", err, out)
	case strings.Contains(string(out), "--- SKIP"):
		t.Skipf("in a user namespace:\n%s", out)
	}
	return false
}

// isolated runs the test again in a process that has a network and mounts of its own, which end with it. It returns
// that network in the new process, and nil in the first one. Where that is not permitted, the test is skipped.
func isolated(t *testing.T) *host {
	t.Helper()
	if os.Getenv(isolatedEnv) != "" {
		namespace, err := os.Open("/proc/self/ns/net")
		if err != nil {
			t.Fatal(err)
		}
		return &host{namespace}
	}
	only := []string{"-test.run=^" + t.Name() + "$", "-test.count=1", "-test.testlogfile="}
	c := exec.CommandContext(t.Context(), os.Args[0], slices.Concat(os.Args[1:], only)...)
	c.Env, c.Stdout, c.Stderr = append(os.Environ(), isolatedEnv+"=1"), os.Stdout, os.Stderr
	c.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: syscall.CLONE_NEWNET, Unshareflags: syscall.CLONE_NEWNS, Pdeathsig: syscall.SIGKILL,
	}
	if _, err := newHost(); err != nil {
		c.SysProcAttr.Cloneflags |= syscall.CLONE_NEWUSER
		c.SysProcAttr.UidMappings = []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Getuid(), Size: 1}}
		c.SysProcAttr.GidMappings = []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Getgid(), Size: 1}}
	}
	if err := c.Start(); err != nil {
		t.Skipf("no network and mount namespaces here: %v", err)
	}
	if err := c.Wait(); c.ProcessState.ExitCode() == skippedCode {
		t.Skip("the new namespaces do not permit what the test needs")
	} else if err != nil {
		t.Fatalf("in namespaces of its own: %v", err)
	}
	return nil
}

// host is a network namespace. It lives for as long as the file is open, or something runs in it.
type host struct{ namespace *os.File }

func newHost() (*host, error) {
	h := &host{}
	err := onThread(func() (err error) {
		if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
			return os.NewSyscallError("unshare", err)
		}
		h.namespace, err = os.Open("/proc/thread-self/ns/net")
		return err
	})
	return h, err
}

// onThread runs f on a locked thread, and then returns the thread to its original network namespace.
func onThread(f func() error) error {
	runtime.LockOSThread()
	home, err := os.Open("/proc/thread-self/ns/net")
	if err != nil {
		runtime.UnlockOSThread()
		return err
	}
	defer home.Close()
	err = f()
	if back := unix.Setns(int(home.Fd()), unix.CLONE_NEWNET); back != nil {
		return errors.Join(err, back) // the thread stays locked, and ends with its goroutine
	}
	runtime.UnlockOSThread()
	return err
}

// do runs f in the host. Sockets and processes that f makes stay there.
func (h *host) do(f func() error) error {
	return onThread(func() error {
		if err := unix.Setns(int(h.namespace.Fd()), unix.CLONE_NEWNET); err != nil {
			return os.NewSyscallError("setns", err)
		}
		return f()
	})
}

// dial is a client.Options.Dialer of the host.
func (h *host) dial(ctx context.Context, addr string) (c net.Conn, err error) {
	err = h.do(func() (err error) {
		c, err = new(net.Dialer).DialContext(ctx, "tcp", addr)
		return err
	})
	return c, err
}

// run runs a program in the host. Its command line is the words of command, followed by args.
func (h *host) run(t *testing.T, command string, args ...string) {
	t.Helper()
	words := append(strings.Fields(command), args...)
	var out []byte
	err := h.do(func() (err error) {
		out, err = exec.CommandContext(t.Context(), words[0], words[1:]...).CombinedOutput()
		return err
	})
	if err != nil {
		t.Fatalf("%s: %v: %s", strings.Join(words, " "), err, out)
	}
}

// start runs a program in the host until the test ends. The program's standard input stays open and empty.
func (h *host) start(t *testing.T, args ...string) {
	t.Helper()
	c := exec.Command(args[0], args[1:]...)
	c.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	log := new(strings.Builder)
	c.Stdout, c.Stderr = log, log
	input, err := c.StdinPipe()
	if err == nil {
		err = h.do(c.Start)
	}
	if err != nil {
		t.Fatalf("%s: %v", args[0], err)
	}
	t.Cleanup(func() {
		c.Process.Kill()
		c.Wait()
		input.Close()
		if t.Failed() && log.Len() > 0 {
			t.Logf("%s said:\n%s", args[0], log)
		}
	})
}

// brokerAddress is the address of the broker's host, which each worker reaches over its own link.
const brokerAddress = "198.18.0.1"

// newBrokerHost creates the host of a broker.
func newBrokerHost(t *testing.T) *host {
	t.Helper()
	h, err := newHost()
	if err != nil {
		t.Fatal(err)
	}
	h.run(t, "ip link set lo up")
	h.run(t, "ip address add dev lo", brokerAddress+"/32")
	return h
}

// link is a worker's host and its connection to the broker's host.
type link struct {
	*host
	broker *host
	number int
}

// link creates the host of worker n, and connects it to the broker's host.
func (h *host) link(t *testing.T, n int) *link {
	t.Helper()
	l := h.wire(t, n)
	l.address(t)
	return l
}

// wire is like link, but assigns no addresses.
func (h *host) wire(t *testing.T, n int) *link {
	t.Helper()
	l := h.newLink(t, n)
	const peer = "/proc/self/fd/0" // ip opens the namespace by a path
	if err := h.do(func() error {
		c := exec.CommandContext(t.Context(), "ip", "link", "add", l.device(), "type", "veth", "peer", "name", "up", "netns", peer)
		c.Stdin = l.namespace
		if out, err := c.CombinedOutput(); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	return l
}

// slowLink is like link, but delays each packet by delayMs and loses lossPercent of them.
func (h *host) slowLink(t *testing.T, n, delayMs, lossPercent int) *link {
	t.Helper()
	l := h.newLink(t, n)
	hub := t.TempDir() + "/hub"
	l.start(t, "vde_switch", "--hub", "--tap", "up", "--sock", hub)
	await(t, hub, func() bool { _, err := os.Stat(hub + "/ctl"); return err == nil })
	h.start(t, "wirefilter", "-v", hub+":tap://"+l.device(), "-d", strconv.Itoa(delayMs), "-l", strconv.Itoa(lossPercent))
	l.awaitDevice(t, "up")
	h.awaitDevice(t, l.device())
	l.address(t)
	return l
}

func (h *host) newLink(t *testing.T, n int) *link {
	t.Helper()
	worker, err := newHost()
	if err != nil {
		t.Fatal(err)
	}
	return &link{worker, h, n}
}

// await waits until ready returns true.
func await(t *testing.T, what string, ready func() bool) {
	t.Helper()
	for !ready() {
		select {
		case <-time.After(5 * time.Millisecond):
		case <-t.Context().Done():
			t.Fatalf("%s: %v", what, t.Context().Err())
		}
	}
}

// awaitDevice waits until the host has the named network device.
func (h *host) awaitDevice(t *testing.T, name string) {
	t.Helper()
	await(t, name, func() bool {
		return h.do(func() error { _, err := net.InterfaceByName(name); return err }) == nil
	})
}

// device returns the name of the link's device at the broker's end. The worker's end is called "up".
func (l *link) device() string { return "down" + strconv.Itoa(l.number) }

func (l *link) address(t *testing.T) {
	t.Helper()
	net := "198.18." + strconv.Itoa(l.number)
	l.broker.run(t, "ip address add dev", l.device(), net+".1/24")
	l.broker.run(t, "ip link set up dev", l.device())
	l.run(t, "ip address add dev up", net+".2/24")
	l.run(t, "ip link set up dev up")
	l.run(t, "ip route add", brokerAddress, "via", net+".1")
}

// cut drops the packets to the worker, to the broker, or both, until heal is called.
func (l *link) cut(t *testing.T, toWorker, toBroker bool) {
	t.Helper()
	if toWorker {
		l.run(t, "nft add table ip cut")
		l.run(t, "nft add chain ip cut input", "{ type filter hook input priority 0; policy drop; }")
	}
	if toBroker {
		l.broker.run(t, "nft add table ip", l.device())
		l.broker.run(t, "nft add chain ip", l.device(), "input", "{ type filter hook input priority 0; }")
		l.broker.run(t, "nft add rule ip", l.device(), "input", "iifname", l.device(), "drop")
	}
}

// heal ends cut.
func (l *link) heal(t *testing.T) {
	t.Helper()
	l.run(t, "nft flush ruleset")
	l.broker.run(t, "nft add table ip", l.device()) // so that there is one to delete
	l.broker.run(t, "nft delete table ip", l.device())
}
