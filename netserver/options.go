package netserver

import (
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"runtime"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// Defaults of Options.
const (
	DefaultMaxConnections = 10_000
	DefaultHelloTimeout   = 10 * time.Second
	// DefaultHandshakeTimeout is by the clock of the system, whatever Options.Clock says.
	DefaultHandshakeTimeout = 10 * time.Second
	DefaultFrameTimeout     = 10 * time.Second
	DefaultSlowTimeout      = 10 * time.Second
	DefaultHighWater        = 4 << 20
	DefaultHardCap          = 64 << 20
	DefaultCreditBytes      = 4 << 20
	DefaultUnreadBytes      = 512 << 20
)

const (
	// readBufferBytes is the most that one read takes from a socket; there is one such buffer a loop.
	// Measured with 64 KiB frames: 64 KiB 0.79 M sends/s, 256 KiB 1.15 M, 1 MiB 1.51 M.
	readBufferBytes = 1 << 20
	maxLoops        = 256
	// reservedFiles is what stays of RLIMIT_NOFILE for segments, index files, connections that are accepted only to be
	// refused, and those that arrive.
	reservedFiles = 1024
	// unsentBytes is how much output a socket accepts beyond what it can send.
	unsentBytes = 256 << 10
	// narrowBytes is that for a client which may not read: see fitUnsent.
	narrowBytes = 16 << 10
	// lingerTimeout is how long a connection whose last byte is out waits for the client to close.
	lingerTimeout = 2 * time.Second
	// maxLingeringRefusals bounds the connections over the cap that wait like that.
	maxLingeringRefusals = 64
	// leastUnreadBytes has room for what a few connections at their limits hold.
	leastUnreadBytes = 16 << 20
	// Keep-alive only clears dead sockets; silence of a client is judged by heartbeats.
	keepAliveIdle     = 30 * time.Second
	keepAliveInterval = 10 * time.Second
	keepAliveCount    = 3
)

// Options says what to listen on, whom to serve, and within which limits. Zero fields take the default.
type Options struct {
	Listen string // host:port; port 0 takes a free one; empty: only the port with TLS is served
	Loops  int    // event loops; 0: max(1, GOMAXPROCS/2)
	// NewHandler makes the engine's half of a loop. It runs on that loop, before its first connection. wake
	// may be called from any goroutine, is cheap when a wake is already due, and does nothing after the stop.
	NewHandler func(wake func()) Handler

	// TLSListen is a second port, on which connections begin with a handshake of TLS. Empty: there is none.
	TLSListen string
	// TLS configures it: certificates, who may connect. Its GetConfigForClient can replace them at any time.
	TLS *tls.Config

	// Cluster makes the server say GOODBYE with INTERNAL in place of DRAINING and STORE_FAILED. Clients take those two as
	// proof that their leases stand still, which is false when another node takes over.
	Cluster bool

	// MaxConnections; 0: min(10,000, RLIMIT_NOFILE - 1,024). One more is told TOO_MANY_CONNECTIONS.
	MaxConnections int

	HandshakeTimeout time.Duration // of TLS

	HelloTimeout time.Duration // from the opening of a connection, or the end of its handshake, to its HELLO
	FrameTimeout time.Duration // from the first byte of a frame to its last
	SlowTimeout  time.Duration // output waits and the client takes no byte of it; also: time for the last output

	HighWater int // output bytes that wait; above, the connection's requests are not parsed
	HardCap   int // above, the connection is closed

	// UnreadBytes is the memory that all connections together may take for output that is not read, and for requests
	// that are not complete or have to wait. When more is needed the slowest ones are closed. At least 16 MiB.
	UnreadBytes int

	// CreditBytes is what a connection may have unanswered. More than that and one frame, received but not
	// yet parsed, is a FLOW_VIOLATION.
	CreditBytes   int
	MaxFrameBytes int // 0: protocol.MaxFrameBytes; never more

	// Clock is read for timeouts; nil: time.Now. Ticks replaces the ticker: the timeouts of all loops are
	// looked at once for each value received. Both are for tests.
	Clock  func() time.Time
	Ticks  <-chan time.Time
	listen func(addr string) (net.Listener, error) // nil: listen; for tests, too

	// Logger gets the first lines of each kind, and then how many there were. It must not block. nil: slog.Default()
	Logger *slog.Logger
	// Fatal is called with the value of a panic of a Handler. true means that the engine's state is void
	// and the process must end: no Handler is called again, and Done is closed. It may itself end the process.
	Fatal func(any) bool

	portless bool // set by Start
}

// withDefaults fills in what is zero and says what is impossible.
func (o Options) withDefaults() (Options, error) {
	if o.NewHandler == nil {
		return o, errors.New("netserver: Options.NewHandler is missing")
	}
	if err := o.checkPorts(); err != nil {
		return o, err
	}
	if o.MaxConnections <= 0 {
		o.MaxConnections = connectionCap(raiseFileLimit())
	}
	if o.MaxFrameBytes <= 0 || o.MaxFrameBytes > protocol.MaxFrameBytes {
		o.MaxFrameBytes = protocol.MaxFrameBytes
	}
	// On two processors a second loop makes sends no faster, and takes more processor time.
	if o.Loops <= 0 {
		o.Loops = max(1, runtime.GOMAXPROCS(0)/2)
	}
	o.Loops = min(o.Loops, maxLoops)
	setDefault(&o.HandshakeTimeout, DefaultHandshakeTimeout)
	setDefault(&o.HelloTimeout, DefaultHelloTimeout)
	setDefault(&o.FrameTimeout, DefaultFrameTimeout)
	setDefault(&o.SlowTimeout, DefaultSlowTimeout)
	setDefault(&o.HighWater, DefaultHighWater)
	setDefault(&o.HardCap, DefaultHardCap)
	setDefault(&o.CreditBytes, DefaultCreditBytes)
	setDefault(&o.UnreadBytes, DefaultUnreadBytes)
	o.UnreadBytes = max(o.UnreadBytes, leastUnreadBytes)
	if o.HardCap < o.HighWater {
		return o, fmt.Errorf("netserver: hard cap %d is below the high-water mark %d", o.HardCap, o.HighWater)
	}
	if o.Clock == nil {
		o.Clock = time.Now
	}
	if o.listen == nil {
		o.listen = listen
	}
	if o.Logger == nil {
		o.Logger = slog.Default()
	}
	return o, nil
}

// checkPorts says what is wrong with the addresses.
func (o *Options) checkPorts() error {
	if o.portless {
		return nil
	}
	if (o.TLSListen == "") != (o.TLS == nil) {
		return errors.New("netserver: Options.TLSListen and Options.TLS need each other")
	}
	addrs := []string{o.Listen}
	if o.TLS != nil {
		if addrs = append(addrs, o.TLSListen); o.Listen == "" {
			addrs = addrs[1:]
		}
	}
	for _, addr := range addrs {
		if _, _, err := net.SplitHostPort(addr); err != nil {
			return fmt.Errorf("netserver: listen address %q: %w", addr, err)
		}
		if _, err := net.ResolveTCPAddr("tcp", addr); err != nil {
			return fmt.Errorf("netserver: listen address %q: %w", addr, err)
		}
	}
	return nil
}

func setDefault[T int | time.Duration](v *T, def T) {
	if *v <= 0 {
		*v = def
	}
}
