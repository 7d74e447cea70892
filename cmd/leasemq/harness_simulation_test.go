package main

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spf13/pflag"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/internal/server"
	"github.com/leasemq/leasemq/internal/testing/logtest"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/internal/testing/testsize"
)

// simulationStart is the date at which the clock of a simulation starts.
var simulationStart = time.Date(2026, time.June, 15, 12, 0, 0, 0, time.UTC)

// simulate runs a test in parallel with others, on a fake clock and an in-memory network. The clock moves only while
// all goroutines of the test wait, so time.Sleep costs nothing and the speed of the machine does not matter.
//
// Brokers come from newBroker. The test must not use processes, sockets, os.Pipe or t.Run; see testing/synctest.
func simulate(t *testing.T, test func(t *testing.T)) {
	t.Helper()
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(time.Until(simulationStart))
		networks.set(t, new(network))
		test(t)
	})
}

type dialFunc = func(ctx context.Context, addr string) (net.Conn, error)

// network connects the clients of a simulation to its servers.
type network struct {
	mu       sync.Mutex
	servers  map[string]dialFunc
	lastHost int
}

var networks testValues[*network]

func isSimulated(t *testing.T) bool { return networks.get(t) != nil }

// dialerOf returns the client.Options.Dialer of a test. It is nil outside a simulation.
func dialerOf(t *testing.T) dialFunc {
	if n := networks.get(t); n != nil {
		return n.dial
	}
	return nil
}

func (n *network) dial(ctx context.Context, addr string) (net.Conn, error) {
	n.mu.Lock()
	connect := n.servers[addr]
	n.mu.Unlock()
	if connect == nil {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: syscall.ECONNREFUSED}
	}
	return connect(ctx, addr)
}

// newAddr returns an address that refuses connections until listen is called for it.
func (n *network) newAddr() string {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.lastHost++
	return fmt.Sprintf("127.0.0.%d:0", n.lastHost) // port 0 reaches nothing on the real network
}

// listen makes connect handle the connections to addr. With nil, they are refused again.
func (n *network) listen(addr string, connect dialFunc) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.servers == nil {
		n.servers = map[string]dialFunc{}
	}
	n.servers[addr] = connect
}

// fakeServer returns an address in a simulation whose connections are passed to serve, and closed when it returns.
func fakeServer(t *testing.T, serve func(c net.Conn)) string {
	n := networks.get(t)
	addr := n.newAddr()
	n.listen(addr, func(context.Context, string) (net.Conn, error) {
		ours, theirs := net.Pipe()
		go func() {
			defer ours.Close()
			serve(ours)
		}()
		return theirs, nil
	})
	return addr
}

// simulatedBroker is a real engine on a real directory, which brokertest serves inside a simulation.
type simulatedBroker struct {
	Addr, Dir string

	t       *testing.T
	options broker.Options
	log     logtest.Buffer
	engine  *broker.Engine // nil while the broker is stopped
	server  *brokertest.Server
}

// newBroker starts a broker in a simulation. It takes those flags of "leasemq broker" that concern the engine.
func newBroker(t *testing.T, args ...string) *simulatedBroker {
	t.Helper()
	if !isSimulated(t) {
		t.Fatal("newBroker must be called inside simulate")
	}
	var f server.Config
	flags := pflag.NewFlagSet("broker", pflag.ContinueOnError)
	defineBrokerFlags(flags, &f)
	args = slices.Concat(quickStartFlags, []string{"--data", testdir.New(t), "--fsync", "never"}, args)
	if err := flags.Parse(args); err != nil {
		t.Fatal(err)
	}
	b := &simulatedBroker{Addr: networks.get(t).newAddr(), Dir: f.Data, t: t}
	b.options = f.EngineOptions(slog.New(slog.NewTextHandler(&b.log, nil)))
	b.options.Internal.Verify, b.options.Clock, b.options.RingBytes = true, brokertest.NewClock(), 16<<20
	b.options.Internal.Seed = testsize.Seed()
	t.Cleanup(func() {
		b.stop()
		if t.Failed() {
			t.Logf("log of the broker at %s:\n%s", b.Addr, b.log.String())
		}
	})
	b.start()
	return b
}

// start starts a stopped broker, on the same directory and address.
func (b *simulatedBroker) start() {
	b.t.Helper()
	engine, err := broker.Open(b.options)
	if err != nil {
		b.t.Fatal(err)
	}
	b.engine, b.server = engine, brokertest.New(engine)
	networks.get(b.t).listen(b.Addr, b.server.Dial)
}

// stop cuts all connections and closes the log cleanly.
func (b *simulatedBroker) stop() {
	b.t.Helper()
	if engine := b.detach(); engine != nil {
		if err := engine.Close(); err != nil {
			b.t.Error(err)
		}
	}
}

// crash cuts all connections and writes nothing more to the log, as kill -9 does.
func (b *simulatedBroker) crash() { b.detach().Abort() }

// detach takes the broker off the network. It returns the engine, or nil if the broker is stopped.
func (b *simulatedBroker) detach() *broker.Engine {
	engine := b.engine
	if engine != nil {
		networks.get(b.t).listen(b.Addr, nil)
		b.server.Close()
		b.engine = nil
	}
	return engine
}
