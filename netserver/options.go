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

// Default values for Options.
const (
	DefaultMaxConnections = 10_000
	DefaultHelloTimeout   = 10 * time.Second
	// DefaultHandshakeTimeout is measured on the system clock, not on Options.Clock.
	DefaultHandshakeTimeout = 10 * time.Second
	DefaultFrameTimeout     = 10 * time.Second
	DefaultSlowTimeout      = 10 * time.Second
	DefaultHighWater        = 4 << 20
	DefaultHardCap          = 64 << 20
	DefaultCreditBytes      = 4 << 20
	DefaultUnreadBytes      = 512 << 20
)

const (
	// readBufferBytes is the most that one read takes from a socket. Each loop has one such buffer. With frames of 64
	// KiB, it handles about twice as many sends as a buffer of 64 KiB.
	readBufferBytes = 1 << 20
	maxLoops        = 256
	// reservedFiles is the part of RLIMIT_NOFILE that is kept for segments, index files, and connections that are
	// arriving or being refused.
	reservedFiles = 1024
	// unsentBytes limits the output that the kernel accepts for a socket beyond what it can send at once.
	unsentBytes = 256 << 10
	// narrowBytes replaces unsentBytes for a client that may not be reading (see adjustUnsentLimit).
	narrowBytes = 16 << 10
	// lingerTimeout is how long a closing connection waits for the client to close, after its last byte was sent.
	lingerTimeout = 2 * time.Second
	// maxLingeringRefusals limits how many refused connections may linger at a time.
	maxLingeringRefusals = 64
	// minUnreadBytes is the smallest budget. It has room for a few connections at their own limits.
	minUnreadBytes = 16 << 20
	// TCP keep-alive only removes dead sockets. Heartbeats decide whether a client is alive.
	keepAliveIdle     = 30 * time.Second
	keepAliveInterval = 10 * time.Second
	keepAliveCount    = 3
)

// Options configure a Server. A zero field selects its default.
type Options struct {
	Listen string // host:port without TLS; port 0 picks a free port; empty if only TLS is served
	Loops  int    // number of event loops (default max(1, GOMAXPROCS/2))
	// NewHandler creates the Handler of a loop, and is required. It runs on that loop, before its first connection is
	// served. wake requests a call of Handler.Wake. Any goroutine may call wake. It is cheap if a wake is already
	// pending, and does nothing after the server has stopped.
	NewHandler func(wake func()) Handler

	// TLSListen is the address of an optional second port, on which connections use TLS.
	TLSListen string
	// TLS configures that port's certificates and client authentication. Use GetConfigForClient to change them while
	// the server runs.
	TLS *tls.Config

	// Cluster makes the server send GOODBYE with INTERNAL instead of DRAINING or STORE_FAILED. Clients take those two
	// as proof that their leases are paused, which is false when another node takes over.
	Cluster bool

	// MaxConnections is the connection limit, beyond which clients get TOO_MANY_CONNECTIONS. The default is min(10,000,
	// RLIMIT_NOFILE - 1,024).
	MaxConnections int

	HandshakeTimeout time.Duration // limit for a TLS handshake

	HelloTimeout time.Duration // limit from the opening, or the end of the TLS handshake, to HELLO
	FrameTimeout time.Duration // limit from the first byte of a frame to its last
	SlowTimeout  time.Duration // limit for a client to read any pending output, and to read the final output

	HighWater int // unsent bytes above which a connection's requests are not parsed
	HardCap   int // unsent bytes above which a connection is closed

	// UnreadBytes limits the memory that all connections together use for unread output and for incomplete or waiting
	// requests. When more is needed, the slowest connections are closed. The minimum is 16 MiB.
	UnreadBytes int

	// CreditBytes is the most bytes of unanswered requests that a client may have sent. If its unparsed input exceeds
	// that by more than one frame, it gets FLOW_VIOLATION.
	CreditBytes   int
	MaxFrameBytes int // the default and the maximum are protocol.MaxFrameBytes

	// Clock and Ticks are for tests. Clock is the time source for timeouts, by default time.Now. Ticks replaces the
	// ticker: each received value makes all loops check their timeouts once.
	Clock  func() time.Time
	Ticks  <-chan time.Time
	listen func(addr string) (net.Listener, error) // replaces the function listen in tests

	// Logger receives the first few lines of each kind, and then a count of the others. It must not block. The default
	// is slog.Default().
	Logger *slog.Logger
	// Fatal is called with the value of a Handler's panic. If it returns true, the broker's state is unusable and the
	// process must end: no Handler is called again, and Done is closed. Fatal may end the process itself.
	Fatal func(any) bool

	portless bool // set by Start
}

// withDefaults returns o with its zero fields set to their defaults, or an error if o is invalid.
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
	// On two CPUs, a second loop uses more CPU time without making sends faster.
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
	o.UnreadBytes = max(o.UnreadBytes, minUnreadBytes)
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

// checkPorts validates the listen addresses.
func (o *Options) checkPorts() error {
	if o.portless {
		return nil
	}
	if (o.TLSListen == "") != (o.TLS == nil) {
		return errors.New("netserver: Options.TLSListen and Options.TLS must be set together")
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
