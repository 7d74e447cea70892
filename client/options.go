package client

import (
	"context"
	"crypto/tls"
	"log/slog"
	"net"
	"time"

	"github.com/leasemq/leasemq/internal/logline"
)

const (
	defaultConnectTimeout = 10 * time.Second
	defaultStallTimeout   = 30 * time.Second
	leastConnectTimeout   = time.Second
	minBackOff            = 50 * time.Millisecond
	maxBackOff            = 5 * time.Second
)

// Options of Dial. The zero value is right for most.
type Options struct {
	// ClientInfo tells people at the broker who connects; at most 255 bytes are kept. Default: the program, the host,
	// the number of the process and the version of this package.
	ClientInfo string

	// TLS, if not nil, has each connection begin with a handshake of TLS, as the broker's port with TLS wants it
	// (--tls-listen). The zero value of tls.Config trusts the authorities of this machine; RootCAs names others, and
	// Certificates proves who the client is. ServerName is the broker's name in its certificate, if not that of the
	// address. A wrong certificate gives a *TLSError.
	TLS *tls.Config

	// Login tells the user and the password, for a broker that has users: LoginAs, LoginFromFile, or a function that
	// fetches them. Default: what the environment has as LEASEMQ_USER, and LEASEMQ_PASSWORD or LEASEMQ_PASSWORD_FILE.
	// The password does not travel. Without any of it, and with a certificate in TLS, the user is the one whom that
	// names (common name).
	Login Login

	// Dialer makes a connection, for a proxy or a test; TLS goes over it. Default: TCP. Where it goes through a proxy
	// a refused connection does not prove that the broker is down: see OutageRule.
	Dialer func(ctx context.Context, addr string) (net.Conn, error)

	// ConnectTimeout limits one attempt to connect, HELLO included. Default: 10 s. A live session shortens it to half
	// its timeout, but not below 1 s; while its CloseGrace runs, to a third of that, or three times what the last
	// connection took.
	ConnectTimeout time.Duration

	// DialFor is how long Dial tries again while no broker answers at the address, as when both are started together.
	// Zero: it tries once. Negative: until its context ends. A refusal that another attempt would not mend ends it at
	// once.
	DialFor time.Duration

	// StallTimeout is how long a request other than POP may stay unanswered on a connection on which
	// nothing moves, before the connection is given up and made anew. A live session shortens it to a third
	// more than its heartbeat interval. Default: 30 s.
	StallTimeout time.Duration

	// Logger is told of lost and of new connections, and of what goes wrong in consumers: each failure of a handler,
	// and what is tried again. What repeats itself quickly is counted. Default: slog.Default(). For silence:
	// slog.New(slog.DiscardHandler).
	Logger *slog.Logger
}

func (o Options) withDefaults() Options {
	if o.ClientInfo == "" {
		o.ClientInfo = processInfo()
	}
	if o.Login == nil {
		o.Login = loginFromEnv()
	}
	if o.Dialer == nil {
		o.Dialer = new(tcpDialer).dial
	}
	if o.ConnectTimeout <= 0 {
		o.ConnectTimeout = defaultConnectTimeout
	}
	if o.StallTimeout <= 0 {
		o.StallTimeout = defaultStallTimeout
	}
	if o.Logger == nil {
		o.Logger = slog.Default()
	}
	return o
}

// logPatience is how long Client.Close and Consumer.Run wait until their log lines are written.
const logPatience = time.Second

// withoutWaiting returns a logger before l that takes lines at once: heartbeats, renewals and new connections must
// not wait for whoever reads the log.
func withoutWaiting(l *slog.Logger) (*slog.Logger, *logline.Handler) {
	lines := logline.NewHandler(l.Handler())
	return slog.New(lines), lines
}
