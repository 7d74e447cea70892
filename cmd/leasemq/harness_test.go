package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path"
	"runtime"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/bench"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/config/settings"
	_ "github.com/leasemq/leasemq/internal/testing/fastlogin"
	"github.com/leasemq/leasemq/internal/testing/testbubble"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/internal/testing/testwait"
)

// asProgramEnv makes the test binary behave as leasemq itself, so that brokers are real processes.
const asProgramEnv = "LEASEMQ_TEST_AS_PROGRAM"

// patience is a bound for what normally takes milliseconds.
const patience = 60 * time.Second

func TestMain(m *testing.M) {
	if os.Getenv(asProgramEnv) == "1" {
		main()
	}
	os.Setenv(asProgramEnv, "1")
	os.Setenv(verifyEnv, "1")
	os.Setenv(configEnv, os.DevNull) // this machine may have a configuration
	testbubble.Prepare()
	debug.SetGCPercent(400)                        // commands make much garbage and keep little
	slog.SetDefault(slog.New(slog.DiscardHandler)) // clients log there
	// Most tests with processes wait more than they compute. The race detector reverses that, and commands would miss
	// their timeouts. A -parallel on the command line overrides this.
	if !testsize.RaceDetector {
		flag.Set("test.parallel", strconv.Itoa(max(runtime.GOMAXPROCS(0), 12)))
	}
	os.Exit(m.Run())
}

// testValues holds a value for each running test that has set one. Subtests inherit the values of their parents.
type testValues[T any] struct{ byName sync.Map }

func (v *testValues[T]) set(t *testing.T, value T) {
	if _, replaced := v.byName.Swap(t.Name(), value); !replaced {
		t.Cleanup(func() { v.byName.Delete(t.Name()) })
	}
}

func (v *testValues[T]) get(t *testing.T) (value T) {
	for name := t.Name(); name != "."; name = path.Dir(name) {
		if found, ok := v.byName.Load(name); ok {
			return found.(T)
		}
	}
	return value
}

var variables testValues[settings.Environment]

// setenv is t.Setenv for parallel tests. It affects the commands that the test runs in this process, and the log-in of
// the clients from dial. It does not affect child processes.
func setenv(t *testing.T, name, value string) {
	variables.set(t, append(slices.Clone(variables.get(t)), name+"="+value))
}

// actAs makes the following commands and clients log in as a user.
func actAs(t *testing.T, user, password string) {
	setenv(t, userEnv, user)
	setenv(t, passwordEnv, password)
}

// newApp returns a command that has the test's environment and network, and receives no signals.
func newApp(t *testing.T) *app {
	return &app{
		env: append(os.Environ(), variables.get(t)...), dialer: dialerOf(t),
		notifyContext: func(ctx context.Context, _ ...os.Signal) (context.Context, context.CancelFunc) {
			return context.WithCancel(ctx)
		},
	}
}

// run runs a command in this process and returns its exit code. Cancelling ctx has the effect of SIGINT.
func run(ctx context.Context, t *testing.T, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	a := newApp(t)
	a.stdin, a.stdout, a.stderr = stdin, stdout, stderr
	return a.run(ctx, args)
}

// anyBroker is a broker in a process of its own or in a simulation.
type anyBroker interface {
	*bench.Child | *simulatedBroker
}

func addressOf[B anyBroker](b B) string {
	if child, ok := any(b).(*bench.Child); ok {
		return child.Addr
	}
	return any(b).(*simulatedBroker).Addr
}

// startBroker starts a broker process that is gone when the test ends. It is for tests that need signals,
// sockets, pipes or a terminal. All others use simulate and newBroker.
func startBroker(t *testing.T, dir, listen string, args ...string) *bench.Child {
	t.Helper()
	return startProgram(t, "", dir, listen, args...)
}

// startProgram is startBroker for another build of leasemq. If program is "", it is this one.
func startProgram(t *testing.T, program, dir, listen string, args ...string) *bench.Child {
	t.Helper()
	if listen == "" && runtime.GOOS == "linux" {
		listen = reservedAddr(t) // the port must stay free while the broker is down
	}
	b, err := tryBroker(t, bench.ChildOptions{Program: program, Dir: dir, Listen: listen, Args: args})
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// quickStartFlags save a broker most of the writing of empty segments.
var quickStartFlags = []string{"--segment-size", "8MiB"}

// tryBroker is startBroker with all options, for a broker that may refuse to start.
func tryBroker(t *testing.T, o bench.ChildOptions) (*bench.Child, error) {
	o.Args = slices.Concat(quickStartFlags, o.Args)
	b, err := bench.StartChild(within(t), o)
	if err != nil {
		return nil, err
	}
	t.Cleanup(func() {
		if err := b.Kill(); err != nil {
			t.Error(err)
		}
		if t.Failed() {
			t.Logf("last lines of broker %d:\n%s", b.PID(), b.LastLines())
		}
	})
	return b, nil
}

// restart kills a broker as kill -9 does and starts it again, on the same directory and port.
func restart(t *testing.T, b *bench.Child) *bench.Child {
	t.Helper()
	if err := b.Kill(); err != nil {
		t.Fatal(err)
	}
	return startBroker(t, b.Dir, b.Addr)
}

// result is what a command left behind.
type result struct {
	code           int
	stdout, stderr string
}

// leasemq runs a command in this process and collects its output.
func leasemq(t *testing.T, input io.Reader, args ...string) result {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	var stdout, stderr bytes.Buffer
	code := run(ctx, t, args, input, &stdout, &stderr)
	if isSimulated(t) {
		time.Sleep(time.Millisecond) // so that successive commands have different time stamps
	}
	return result{code, stdout.String(), stderr.String()}
}

// at runs a command against b, which must succeed.
func at[B anyBroker](t *testing.T, b B, input string, args ...string) result {
	t.Helper()
	r := leasemq(t, strings.NewReader(input), append(args, "--addr", addressOf(b))...)
	if r.code != exitOK {
		t.Fatalf("leasemq %s: exit code %d\n%s", strings.Join(args, " "), r.code, r.stderr)
	}
	return r
}

// commandLine is at for a command line that is split at spaces.
func commandLine[B anyBroker](t *testing.T, b B, line string) result {
	t.Helper()
	return at(t, b, "", strings.Fields(line)...)
}

// dial returns a client that is closed when the test ends.
func dial[B anyBroker](t *testing.T, b B) *client.Client {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	o := client.Options{Dialer: dialerOf(t)}
	if env := variables.get(t); env.Get(userEnv) != "" {
		o.Login = client.LoginAs(env.Get(userEnv), env.Get(passwordEnv))
	}
	c, err := client.Dial(ctx, addressOf(b), o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

func within(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	t.Cleanup(cancel)
	return ctx
}

// object decodes one JSON object.
func object(t *testing.T, text string) map[string]any {
	t.Helper()
	var m map[string]any
	if err := json.Unmarshal([]byte(text), &m); err != nil {
		t.Fatalf("%v in %q", err, text)
	}
	return m
}

// list decodes a JSON array of objects.
func list(t *testing.T, text string) []map[string]any {
	t.Helper()
	var rows []map[string]any
	if err := json.Unmarshal([]byte(text), &rows); err != nil {
		t.Fatalf("%v in %q", err, text)
	}
	return rows
}

// fails runs a command that must end with an exit code, and say something on standard error.
func fails(t *testing.T, code int, says string, args ...string) {
	t.Helper()
	if r := leasemq(t, strings.NewReader(""), args...); r.code != code || !strings.Contains(r.stderr, says) {
		t.Fatalf("leasemq %s: %+v, want exit code %d and %q", strings.Join(args, " "), r, code, says)
	}
}

// withoutWaiting runs a command and fails the test if the command waits for a broker to start. It runs on a simulated
// clock, which moves only while the command sleeps, so the speed of the machine does not matter.
func withoutWaiting(t *testing.T, args ...string) (r result) {
	t.Helper()
	timed := func(t *testing.T) {
		began := time.Now()
		r = leasemq(t, nil, args...)
		if waited := time.Since(began); waited >= startPatience {
			t.Errorf("%q waited for %v", args, waited)
		}
	}
	if isSimulated(t) {
		timed(t)
		return r
	}
	now := time.Now()
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(time.Until(now)) // certificates are not valid at the date where the simulated clock starts
		timed(t)
	})
	return r
}

func wantAll(t *testing.T, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Errorf("%q is missing in:\n%s", part, text)
		}
	}
}

// eventually calls ask until it returns no error. what names the awaited event in the failure.
func eventually(t *testing.T, what string, ask func() error) {
	t.Helper()
	testwait.NoError(t, func() error {
		if err := ask(); err != nil {
			return fmt.Errorf("%s: %w", what, err)
		}
		return nil
	})
}

// succeeds repeats a command until it succeeds, because on a loaded machine the lead may move at any time.
func succeeds(t *testing.T, input string, args ...string) (r result) {
	t.Helper()
	eventually(t, strings.Join(args, " "), func() error {
		if r = leasemq(t, strings.NewReader(input), args...); r.code != exitOK {
			return errors.New(r.stderr)
		}
		return nil
	})
	return r
}

// awaitText waits until the text that get returns contains want.
func awaitText(t *testing.T, want string, get func() string) {
	t.Helper()
	eventually(t, fmt.Sprintf("the text %q", want), func() error {
		if text := get(); !strings.Contains(text, want) {
			return fmt.Errorf("got %q", text)
		}
		return nil
	})
}

// statOf returns one of the broker's metrics.
func statOf(t *testing.T, c *client.Client, name string) uint64 {
	t.Helper()
	stats, err := admin.Stats(within(t), c)
	i := slices.IndexFunc(stats, func(s admin.Stat) bool { return s.Name == name })
	if i < 0 {
		t.Fatalf("the broker does not report %s: %v", name, err)
	}
	return stats[i].Value
}

// awaitStat waits until one of the broker's metrics has a value.
func awaitStat(t *testing.T, c *client.Client, name string, want uint64) {
	t.Helper()
	eventually(t, fmt.Sprintf("%s is %d", name, want), func() error {
		if got := statOf(t, c, name); got != want {
			return fmt.Errorf("it is %d", got)
		}
		return nil
	})
}

func noError(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}
