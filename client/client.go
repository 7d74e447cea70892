package client

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/leasemq/leasemq/client/internal/locator"
	"github.com/leasemq/leasemq/internal/config/certificate"
	"github.com/leasemq/leasemq/internal/system/logline"
	"github.com/leasemq/leasemq/protocol"
)

// Client is a connection to a broker or a cluster. It reconnects automatically and is safe for concurrent use. One
// Client is enough for a process.
type Client struct {
	clientDoor
	link *link

	mu       sync.Mutex
	closed   bool
	sessions map[uint64]*Session // the live sessions, by id
	timings  map[timing]int      // how many of those sessions have each timing
	heart    heart
	freezes  freezeWatch   // runs while a Consumer has a session
	left     chan struct{} // nil before Close; see awaitLeave

	checkedProfiles sync.Map // the names of the groups that checkProfile has looked at
	declared        sync.Map // the overrides that were logged, and the declarations that storeDeclaration has stored
	checkedFilters  sync.Map // the groups, topics and tags that have passed checkFilter
}

const (
	defaultConnectTimeout = 10 * time.Second
	defaultStallTimeout   = 30 * time.Second
	minConnectTimeout     = time.Second
	minBackOff            = 50 * time.Millisecond
	maxBackOff            = 5 * time.Second
)

// Options configure Dial. The zero value suits most programs.
type Options struct {
	// ClientInfo describes the client to operators. The broker keeps the first 255 bytes. Default: the program name,
	// host name, process id and version of this package.
	ClientInfo string

	// TLS, if not nil, turns on TLS, which the broker serves on its --tls-listen port. A zero tls.Config trusts the
	// system's certificate authorities. Set RootCAs to trust others, Certificates to present a client certificate, and
	// ServerName if the broker's certificate has a name other than the dialed host. Certificate problems give a
	// *TLSError. TLSFromEnv builds a value from the environment.
	TLS *tls.Config

	// Login supplies the user and password for a broker that has users. Use LoginAs, LoginFromFile or your own
	// function. The password itself is never sent. Default: the environment variables LEASEMQ_USER and LEASEMQ_PASSWORD
	// or LEASEMQ_PASSWORD_FILE. If none of these is set and TLS has a client certificate, the certificate's common name
	// is the user.
	Login Login

	// OnLoginRefused, if not nil, is called each time a log-in is refused after Dial has returned, for example after a
	// password reset. The client keeps trying, and calls wait until their contexts end. The function must not block or
	// call Client.Close. The error matches ErrLoginFailed or ErrLoginRequired.
	OnLoginRefused func(err error)

	// BehindProxy states that the client reaches the broker through a proxy, a sidecar or a load balancer. A refused
	// connection then does not prove that the broker is down, so handlers are cancelled before their session times out, as
	// with StopInOutage. That applies to all sessions, except those with ContinueInOutage.
	//
	// The client does the same without this option if the broker sees another port than that of the client's socket. Set
	// it for a proxy that keeps the port.
	BehindProxy bool

	// Shard, if set, is the shard that the address must lead to. The client refuses a broker that has another name,
	// with ErrWrongShard, and accepts a broker without a name. DialShards sets it.
	Shard string

	shardList *shardList // set by DialShards

	// Dialer opens the underlying connection. TLS runs on top of it. Default: TCP. If it connects through a proxy, also
	// set BehindProxy. Dialer gets each address as it was given to Dial, so a host name counts as one address.
	Dialer func(ctx context.Context, addr string) (net.Conn, error)

	// ConnectTimeout limits one connection attempt, including the handshake. Default: 10 s. A live session shortens it
	// to half the session timeout, but not below 1 s. During a CloseGrace, it is a third of the grace period, or three
	// times as long as the last connection took.
	ConnectTimeout time.Duration

	// DialFor is how long Dial keeps trying while no broker answers, which helps when both start at the same time. With
	// zero, Dial tries once. With a negative value, it tries until its context ends. An error that a retry cannot fix
	// ends Dial at once.
	DialFor time.Duration

	// ConnectInBackground makes Dial return at once, so that a service can start before its broker. Dial then fails only
	// for a malformed address, and DialFor is ignored. Until the client has connected, calls wait as during an outage, and
	// are not checked against the broker's version. A wrong password or certificate is logged as an error, and is part of
	// the error of Ping and of each request that gives up.
	ConnectInBackground bool

	// StallTimeout is how long a request other than a pop may stay unanswered on a connection without any traffic,
	// before the client reconnects. A wait for a job gets 20 s more. A live session shortens the timeout to 4/3 of its
	// heartbeat interval. Default: 30 s.
	StallTimeout time.Duration

	// Logger receives lost and restored connections, failed attempts and retries. Lines that repeat quickly are counted
	// instead of written. Default: slog.Default(). To log nothing, use slog.New(slog.DiscardHandler).
	Logger *slog.Logger
}

func (o Options) withDefaults() Options {
	if o.ClientInfo == "" {
		o.ClientInfo = processInfo()
	}
	if o.Login == nil {
		o.Login = loginFromEnv()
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

// Dial connects to the broker at addr, which is "host:port" or "leasemq://user:password@host:port". It tries once
// within ctx, unless Options.DialFor or Options.ConnectInBackground is set. After Dial has succeeded, the client
// reconnects automatically until Close.
//
// For a cluster, list the addresses of its nodes: "a:7650,b:7650,c:7650", or "leasemq://user:password@a,b,c". The
// client connects to the leader if it can reach it at one of these addresses, and otherwise to the first node that
// answers. It chooses again whenever it reconnects, for example after a change of leader. A host name stands for all of
// its IP addresses, and is resolved again each time.
//
// If the addresses lead to different clusters, Dial takes the one with the most addresses. The client then stays
// with that cluster until another one has replaced it, and logs the addresses of foreign brokers.
//
// Errors: ErrLoginRequired or ErrLoginFailed if the broker has users (see Options.Login); a *TLSError; a *StatusError
// if the broker refuses the connection; ErrUnsupported if the broker is older than version 0.12. A client that meets
// such a broker later logs an error, and treats the broker as unreachable until it is upgraded.
func Dial(ctx context.Context, addr string, o Options) (*Client, error) {
	hasBareLogin := strings.Contains(addr, "@") && !strings.Contains(addr, "://")
	if o.Dialer != nil {
		if hasBareLogin && !strings.Contains(addr, ",") {
			addr, o.Dialer = hidePassword(addr, o.Dialer)
		}
		return newClient(ctx, addr, nil, o)
	}
	if hasBareLogin {
		return nil, bareLoginError(addr)
	}
	o.Dialer = dialTCP
	return newClient(ctx, addr, net.DefaultResolver.LookupIPAddr, o)
}

func newClient(ctx context.Context, addr string, lookupHost locator.LookupFunc, o Options) (*Client, error) {
	addrs, login, err := splitAddress(addr)
	if err != nil {
		return nil, err
	}
	if o.Login == nil {
		o.Login = login
	}
	c := &Client{sessions: make(map[uint64]*Session), timings: make(map[timing]int)}
	c.heart.client, c.freezes.epoch = c, time.Now()
	c.link = newLink(addrs, lookupHost, o.withDefaults(), c)
	if err := (&supervisor{link: c.link, connector: c.link.connector, sessions: c}).start(ctx); err != nil {
		return nil, err
	}
	return c, nil
}

// Logger returns Options.Logger, or its default.
func (c *Client) Logger() *slog.Logger { return c.link.opts.Logger }

// Close shuts the client down, and returns when its goroutines have ended, except for SendAsync callbacks.
//
// Close first unregisters open sessions, which releases their leases, and waits up to a second for that. It then waits
// until the broker has answered the messages that SendAsync has queued, for at most their ProducerOptions.RetryFor. After
// that, waiting calls fail with ErrClosed, and sends and changes to topics or groups that were already transmitted fail
// with ErrOutcomeUnknown.
//
// Close returns and logs an error if any of those messages is not confirmed. The error includes earlier failures of
// SendAsync that neither a callback nor SendGroup.Wait has reported.
//
// Close does not unregister the session of a running Consumer, because handlers may still be working. It cancels them, and
// their outcomes are not reported. If the Consumer has a will, one goroutine keeps the will in place, and the
// jobs move once the process has ended or all handlers have returned. Otherwise, and at the latest, the session ends by
// its CloseGrace or its timeout. The broker counts no session loss against these jobs, unless Close is called during a
// panic. Shared sessions stay registered too.
func (c *Client) Close() error {
	left := make(chan struct{})
	c.mu.Lock()
	isFirst := !c.closed
	if isFirst {
		c.closed, c.left = true, left
	}
	c.mu.Unlock()
	if !isFirst {
		c.awaitLeave()
	}
	sessions := c.live()
	c.link.will.outlast(sessions)
	ctx, cancel := context.WithTimeout(context.Background(), leaveTimeout)
	defer cancel()
	answered, giveUpAt := c.link.asyncSends.finish()
	c.leave(ctx, sessions)
	close(left)
	awaitSends(ctx, answered, giveUpAt, c.link.log)
	c.link.close()
	if answered != nil {
		<-answered // all sends have failed by now, but the timer that has failed one may have yet to count it
	}
	c.link.asyncSends.logDropped(c.link.log)
	c.link.lines.Rest(logFlushTimeout)
	c.heart.stop()
	return c.link.asyncSends.droppedError()
}

// leaveTimeout is how long Client.Close waits for the broker to confirm the end of its sessions.
const leaveTimeout = time.Second

// leave ends sessions, and waits until the broker knows that, if there is a connection.
//
// A consumer's session is only announced as leaving, because its handlers may be running.
func (c *Client) leave(ctx context.Context, sessions []*Session) {
	answers, open := make(chan struct{}, len(sessions)), 0
	over := func() { answers <- struct{}{} }
	isConnected, isCrash := c.link.connected(), isPanicking()
	for _, s := range sessions {
		switch {
		case !isConnected, s.isShared:
			s.end(ErrClosed)
			continue
		case s.ownedByConsumer:
			s.isCrashing.Store(isCrash) // a job may have caused the panic, even if a deferred cancel has begun a shutdown
			s.announceLeaving(over)
			c.link.awaitWrite(ctx)
			s.end(ErrClosed)
		default:
			s.end(ErrClosed)
			c.unregister(s.id, over)
		}
		open++
	}
	for ; open > 0; open-- {
		select {
		case <-answers:
		case <-ctx.Done():
			return
		}
	}
}

// live lists the sessions that have not ended.
func (c *Client) live() []*Session {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Collect(maps.Values(c.sessions))
}

// isDraining reports whether the broker has announced a graceful shutdown on the current connection.
func (c *Client) isDraining() bool { return c.link.draining.Load() }

// handlePush passes a push on to the sessions. It ignores unknown opcodes of a newer broker.
func (c *Client) handlePush(op protocol.Opcode, body []byte, sentAfter time.Time) {
	switch op {
	case protocol.OpSessionEnded:
		pushed(body, c.sessionEnded)
	case protocol.OpCancelled:
		pushed(body, c.messageCancelled)
	case protocol.OpLeaseChanged:
		pushed(body, c.leaseChanged)
	case protocol.OpJobWaited:
		pushed(body, c.jobWaited)
	case protocol.OpFilterDiffers:
		pushed(body, c.filterDiffers)
	case protocol.OpStartOutcome:
		pushed(body, c.startOutcome)
	case protocol.OpQueuesChanged:
		pushed(body, c.queuesChanged)
	case protocol.OpGroupByKey:
		pushed(body, c.groupByKey)
	case protocol.OpPrefetchRevoked:
		pushed(body, c.prefetchRevoked)
	case protocol.OpDrain:
		c.noteOutage(signGoodbye, sentAfter, 0)
	}
}

// pushed decodes a push and passes it to the function to. It ignores a malformed push.
func pushed[M any, B interface {
	*M
	protocol.Body
}](body []byte, to func(M)) {
	var m M
	if B(&m).Decode(body) == nil {
		to(m)
	}
}

// sessionEnded handles the push SESSION_ENDED.
func (c *Client) sessionEnded(p protocol.SessionEnded) {
	c.mu.Lock()
	s := c.sessions[p.Session]
	c.mu.Unlock()
	if s == nil {
		return
	}
	e := &StatusError{Op: Op(protocol.OpSessionEnded), Status: StatusSessionNotFound, Reason: Reason(p.Reason)}
	if p.Reason == protocol.ReasonSessionFenced {
		e.Status, e.Message = StatusSessionFenced,
			"another process has registered the consumer id, or an operator has fenced the session"
	}
	s.end(e)
}

// brokerRestarted informs the sessions that the broker has a new epoch.
func (c *Client) brokerRestarted(epoch uint32) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, s := range c.sessions {
		s.brokerEpoch.Store(epoch)
		go s.resendOutputs()
		for _, signal := range [...]chan struct{}{s.restarted, s.redeclare} {
			select {
			case signal <- struct{}{}:
			default:
			}
		}
	}
}

// add registers s with the client and starts its heartbeats.
func (c *Client) add(s *Session) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return ErrClosed
	}
	c.sessions[s.id] = s
	c.timings[s.timing()]++
	c.updateTimeouts()
	c.heart.beatBy(s.mustBeat)
	if s.ownedByConsumer {
		c.freezes.begin()
		s.catchUp.done.Store(c.freezes.latestResumption(time.Now()))
	}
	return nil
}

func (c *Client) forget(s *Session) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.sessions[s.id] == s {
		delete(c.sessions, s.id)
		if c.timings[s.timing()]--; c.timings[s.timing()] == 0 {
			delete(c.timings, s.timing())
		}
		c.updateTimeouts()
		if s.ownedByConsumer {
			c.freezes.end()
		}
	}
}

// timing holds the times of a session that determine the link's timeouts. Most sessions of a client have the same.
type timing struct {
	interval, timeout, grace time.Duration
	wantsWill                bool
}

func (s *Session) timing() timing { return timing{s.interval, s.timeout, s.grace, s.wantsWill} }

// updateTimeouts derives the link's timeouts from the live sessions. The stall timeout is at most 4/3 of the shortest
// heartbeat interval, so that a silent connection is replaced in time to keep every session alive. It cannot be
// shorter, because a broker with a stalled disk may send nothing between two heartbeats.
func (c *Client) updateTimeouts() {
	stallTimeout, sessionTimeout, grace := c.link.opts.StallTimeout, time.Duration(0), time.Duration(0)
	wantsWill := false
	for t := range c.timings {
		wantsWill = wantsWill || t.wantsWill
		stallTimeout = min(stallTimeout, t.interval+t.interval/3)
		if sessionTimeout == 0 || t.timeout < sessionTimeout {
			sessionTimeout = t.timeout
		}
		if t.grace > 0 && (grace == 0 || t.grace < grace) {
			grace = t.grace
		}
	}
	c.link.connector.schedule.setSessions(sessionTimeout, grace)
	c.link.will.setWanted(wantsWill)
	if time.Duration(c.link.stallTimeout.Load()) != stallTimeout {
		c.link.setStallTimeout(stallTimeout)
	}
}

// logFlushTimeout is how long Client.Close and Consumer.Run wait for their log lines to be written.
const logFlushTimeout = time.Second

// withoutWaiting wraps l in a logger that never blocks. Heartbeats, renewals and reconnects must not wait for a slow
// log destination.
func withoutWaiting(l *slog.Logger) (*slog.Logger, *logline.Handler) {
	lines := logline.NewHandler(l.Handler())
	return slog.New(lines), lines
}

// TLSFromEnv returns a value for Options.TLS from the environment variables that the leasemq command reads:
//
//	LEASEMQ_TLS          true connects with TLS; LEASEMQ_CA and LEASEMQ_CERT imply it
//	LEASEMQ_CA           PEM file with the authorities to trust; default: those of the machine
//	LEASEMQ_CERT         PEM file with the client's certificate
//	LEASEMQ_CERT_KEY     PEM file with its private key; default: LEASEMQ_CERT has it
//	LEASEMQ_SERVER_NAME  the name in the broker's certificate; default: the host that is dialed
//
// It returns nil and no error if the variables do not ask for TLS. It returns an error if a value is invalid or a file
// cannot be used. The files are read once, by this call. Dial does not read these variables by itself.
func TLSFromEnv() (*tls.Config, error) {
	ca, cert, key := os.Getenv("LEASEMQ_CA"), os.Getenv("LEASEMQ_CERT"), os.Getenv("LEASEMQ_CERT_KEY")
	on := false
	if text := os.Getenv("LEASEMQ_TLS"); text != "" {
		var err error
		if on, err = strconv.ParseBool(text); err != nil {
			return nil, fmt.Errorf("leasemq: LEASEMQ_TLS is %q; it must be true or false", text)
		}
	}
	if cert == "" && key != "" {
		return nil, errors.New("leasemq: LEASEMQ_CERT_KEY is set, but LEASEMQ_CERT is not")
	}
	if !on && ca == "" && cert == "" {
		return nil, nil
	}
	config, err := certificate.Client(ca, cert, key)
	if err != nil {
		return nil, fmt.Errorf("leasemq: TLS settings of the environment: %w", err)
	}
	config.ServerName = os.Getenv("LEASEMQ_SERVER_NAME")
	return config, nil
}

const (
	urlScheme   = "leasemq"
	defaultPort = "7650"
)

// splitAddress parses HOST:PORT or leasemq://USER:PASSWORD@HOST:PORT. In both, more hosts may follow after commas.
// A single address that is not a URL is returned as it is. Errors never quote a URL, since it may hold a password.
func splitAddress(addr string) (hostPorts []string, login Login, err error) {
	_, hosts, isURL := strings.Cut(addr, "://")
	if !isURL {
		hostPorts, err = splitList(addr)
		return hostPorts, nil, err
	}
	hosts = hosts[strings.LastIndex(hosts, "@")+1:]
	for host := range strings.SplitSeq(hosts, ",") {
		u, err := url.Parse(strings.TrimSuffix(addr, hosts) + host)
		if err != nil || u.Scheme != urlScheme || u.Hostname() == "" ||
			strings.Trim(u.Path, "/")+u.RawQuery+u.Fragment != "" {
			return nil, nil, &net.AddrError{
				Err: "the URL must look like leasemq://user:password@host:7650, with a percent-encoded password " +
					"(%40 for @)",
				Addr: urlScheme + "://",
			}
		}
		if u.User != nil {
			password, _ := u.User.Password()
			login = LoginAs(u.User.Username(), password)
		}
		hostPorts = append(hostPorts, net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), defaultPort)))
	}
	return hostPorts, login, nil
}

// splitList splits addresses at commas. It checks them now, or a typing error would stay hidden until a fail-over.
func splitList(list string) ([]string, error) {
	addrs := strings.Split(list, ",")
	if len(addrs) == 1 {
		return addrs, nil
	}
	for i := range addrs {
		addrs[i] = strings.TrimSpace(addrs[i])
		_, port, err := net.SplitHostPort(addrs[i])
		if err == nil {
			if n, _ := net.LookupPort("tcp", port); n != 0 {
				continue
			}
		}
		if strings.Contains(list, "@") { // addrs[i] may be a part of a password
			return nil, bareLoginError(list)
		}
		return nil, &net.AddrError{Err: "each address of a list needs a port, as in a:7650,b:7650", Addr: addrs[i]}
	}
	return addrs, nil
}
