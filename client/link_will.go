package client

import (
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/client/internal/cork"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/protocol"
)

const (
	willRenewal = protocol.WillRenewalMs * time.Millisecond
	willGrace   = protocol.WillGraceMs * time.Millisecond
	// maxWillBackOff is the longest wait before a refused will is offered again.
	maxWillBackOff = time.Minute
)

// will keeps a frame in the kernel that tells the broker of this process's death (docs/decisions/020-wills.md). The frame
// waits on a second connection, the carrier, which exists while the link is connected and a session wants a will.
//
// Such a session has a close grace too. The grace applies to a lost connection only if the will is unsupported or
// refused, or if it has escaped from this live process.
//
// The carrier outlasts Client.Close while handlers are running, because the process may end before they return.
type will struct {
	link     *link
	onChange func() // isReliedOn may have changed, which the sessions must tell the broker; must not block

	isWanted  atomic.Bool
	wanted    chan struct{} // signals that isWanted was set
	decided   chan struct{} // ready to receive while the will is deposited, or waits for its next attempt
	isRefused atomic.Bool   // on the current connection
	hasWorked atomic.Bool   // a will was deposited on some connection
	isRenewed atomic.Bool   // renew is running
	share     atomic.Pointer[clienthook.ShareSocket]

	closedSessions atomic.Pointer[[]*Session] // those that relied on the will when the client was closed
	reported       sync.Map                   // see warnOnce

	hasEscaped bool // the broker may have the latest carrier's will; the supervisor reads it after run has returned
}

func (w *will) init(l *link, onChange func()) {
	w.link, w.onChange = l, onChange
	w.wanted, w.decided = make(chan struct{}, 1), make(chan struct{})
}

// isUsable reports whether the connection can have a will.
func (w *will) isUsable() bool { return w.obstacle() == "" && !w.isRefused.Load() }

// obstacle says why the client does not offer a will on the current connection, or returns "" if it does.
func (w *will) obstacle() string {
	switch {
	case !cork.Supported():
		return "a will needs Linux 4.7 or later"
	case w.link.connector.hasOwnDialer:
		return "the client has its own Options.Dialer, which may not expect a second connection"
	case !w.link.limits.Load().wills:
		return "the broker is near its limit on connections"
	}
	return ""
}

// isImpossibleBehindProxy reports whether the client can never have a will, and its connection leads through a proxy. No
// close grace replaces the will then, because each restart of the proxy would cost the handlers their jobs.
func (w *will) isImpossibleBehindProxy() bool {
	return (!cork.Supported() || w.link.connector.hasOwnDialer) && w.link.route().behindProxy
}

// isReliedOn reports whether the will replaces the close grace. It stays true while the link reconnects.
func (w *will) isReliedOn() bool { return w.isUsable() && w.hasWorked.Load() }

func (w *will) setWanted(wanted bool) {
	if was := w.isWanted.Swap(wanted); wanted && !was {
		select {
		case w.wanted <- struct{}{}:
		default:
		}
	}
}

// outlast keeps the will in place after the link has been closed, for those of the sessions that want it. The caller must
// not have ended them yet.
func (w *will) outlast(sessions []*Session) {
	sessions = slices.DeleteFunc(slices.Clone(sessions), func(s *Session) bool { return !s.wantsWill })
	if len(sessions) > 0 {
		w.closedSessions.CompareAndSwap(nil, &sessions)
	}
}

func (w *will) outlastsLink() bool { return w.closedSessions.Load() != nil }

// isNeeded reports whether a live session wants the will, or a closed one that may not have timed out yet.
func (w *will) isNeeded() bool {
	if w.isWanted.Load() { // this comes first, because outlast is called before the sessions end
		return true
	}
	closed := w.closedSessions.Load()
	return closed != nil && slices.ContainsFunc(*closed, func(s *Session) bool { return time.Now().Before(s.ExpiresAt()) })
}

// isDue reports whether the client was closed and its handlers have returned, so that it may send the will itself.
func (w *will) isDue() bool {
	closed := w.closedSessions.Load()
	return closed != nil && !slices.ContainsFunc(*closed, (*Session).mayRunHandlers)
}

// await waits briefly for the will to be deposited, because a session's first job may crash the process.
func (w *will) await(ctx context.Context) {
	if !w.isUsable() {
		return
	}
	select {
	case <-w.decided:
	case <-ctx.Done():
	case <-time.After(willGrace):
	}
}

// start keeps a will for the connection main, until stop is called after its end. stop reports whether the broker will
// spare the sessions that want a will. Only the supervisor calls both.
func (w *will) start(main *conn) (stop func() (spared bool)) {
	if w.outlastsLink() { // the will of an earlier connection may still be running
		return func() bool { return false }
	}
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	if w.isUsable() {
		request := protocol.OpenWillRequest{ClientID: w.link.connector.id, Connection: main.number}
		running.Go(func() { w.run(ctx, main, request) })
	} else if w.hasWorked.Load() { // a repeated heartbeat may describe the will of the previous connection
		w.onChange()
	}
	return func() bool {
		if w.outlastsLink() && w.isRenewed.Load() {
			return false
		}
		cancel()
		running.Wait()
		spared := w.isReliedOn() && !w.hasEscaped
		w.hasEscaped = false
		w.isRefused.Store(false)
		return spared
	}
}

func (w *will) run(ctx context.Context, main *conn, request protocol.OpenWillRequest) {
	var wait backOff
	wasAccepted := false
	for ctx.Err() == nil && !w.outlastsLink() {
		if !w.isWanted.Load() {
			select {
			case <-w.wanted:
			case <-ctx.Done():
			}
			continue
		}
		carrier, err := w.open(ctx, main, request)
		if err == nil {
			wasAccepted = true
			w.hasWorked.Store(true)
			w.setRefusal(nil)
			began := time.Now()
			err = w.renew(ctx, carrier)
			if time.Since(began) >= maxBackOff {
				wait.reset()
			}
		}
		if err == nil || w.outlastsLink() {
			continue
		}
		again := wait.within(maxWillBackOff)
		if w.isRefusal(ctx, err, wasAccepted) {
			w.setRefusal(err)
			if isAtLimit(err) { // each attempt takes a connection
				again = maxWillBackOff/2 + rand.N(maxWillBackOff/2)
			}
		} else if carrier == nil && wasAccepted && w.link.ping(ctx) == nil {
			w.warnOnce(lostWillWarning, err.Error())
		}
		w.rest(ctx, time.After(again))
	}
}

// setRefusal records why the will was refused, or nil if it was accepted. It always informs the sessions, because a
// repeated heartbeat may have described the will of the previous connection.
func (w *will) setRefusal(err error) {
	wasRefused := w.isRefused.Swap(err != nil)
	w.onChange()
	if err != nil {
		w.warnOnce(noWillWarning, err.Error())
	} else if wasRefused {
		w.link.log.Info("the broker has accepted the will")
	}
}

// isRefusal tells a refused will from an outage, in which the main connection does not answer either. Once the path has
// accepted a will, only the broker can refuse one, because a proxy that shuts down also refuses new connections.
func (w *will) isRefusal(ctx context.Context, failure error, wasAccepted bool) bool {
	if !isAtLimit(failure) && (wasAccepted || saidGoodbye(failure)) {
		return false
	}
	return w.link.ping(ctx) == nil
}

// isAtLimit reports whether the broker has refused or evicted a will for lack of room. INVALID means that it has withheld
// the feature.
func isAtLimit(err error) bool {
	e, ok := errors.AsType[*StatusError](err)
	return ok && (e.Status == StatusTooManyConnections || e.Status == StatusLimitExceeded || e.Status == StatusInvalid)
}

// rest lets calls of await return until the timer fires. It returns false if ctx ends first.
func (w *will) rest(ctx context.Context, timer <-chan time.Time) bool {
	for {
		select {
		case w.decided <- struct{}{}:
		case <-timer:
			return true
		case <-ctx.Done():
			return false
		}
	}
}

// willCarrier is a connection with a deposited will.
type willCarrier struct {
	conn    *conn
	socket  *cork.Conn
	unshare func() // nil if the socket is not shared
}

// discard closes the connection without sending the will, and reports whether the will has escaped.
func (c *willCarrier) discard() (escaped bool) {
	if c.unshare != nil {
		defer c.unshare()
	}
	return c.socket.Discard()
}

func willFrame(revoked bool) []byte {
	return directFrame(protocol.OpWill, &protocol.WillRequest{Revoked: revoked})
}

// describePath returns the fields Dialed and KeepsPort of an OPEN_WILL, for a carrier that has connected to addr. It
// checks both connections, because a proxy can pick the client's port by chance.
func describePath(addr string, main, carrier *limits, o *Options) (dialed string, keepsPort bool) {
	switch {
	case carrier.proxied, main.proxied:
		return "", false
	case !o.BehindProxy:
		return addr, false
	}
	return "", true
}

// open connects to the address of main, and deposits a will.
func (w *will) open(ctx context.Context, main *conn, request protocol.OpenWillRequest) (_ *willCarrier, err error) {
	l := w.link
	ctx, cancel := context.WithTimeout(ctx, l.opts.ConnectTimeout)
	defer cancel()
	nc, err := l.connector.locator.DialRepeatedly(ctx, dialTCP, main.socket.RemoteAddr().String())
	if err != nil {
		return nil, err
	}
	c := &willCarrier{socket: &cork.Conn{TCPConn: nc.(*net.TCPConn)}}
	defer func() {
		if err != nil {
			c.discard()
		}
	}()
	if c.conn, err = l.connector.greetAgain(ctx, c.socket, main); err != nil {
		return nil, err
	}
	defer context.AfterFunc(ctx, func() { nc.SetDeadline(time.Unix(1, 0)) })()
	request.Dialed, request.KeepsPort = describePath(nc.RemoteAddr().String(), &main.limits, &c.conn.limits, &l.opts)
	if _, err := c.conn.roundTrip(protocol.OpOpenWill, &request); err != nil {
		return nil, err
	}
	if share := w.share.Load(); share != nil {
		if c.unshare, err = (*share)(c.socket); err != nil {
			return nil, err
		}
	}
	err = c.socket.Deposit(c.conn.net, willFrame(false))
	w.hasEscaped = errors.Is(err, cork.ErrNotHeld)
	return c, err
}

// renew replaces the will before the kernel would send it, until ctx ends or the carrier is lost. It returns nil when no
// session needs the will any more.
func (w *will) renew(ctx context.Context, c *willCarrier) error {
	w.isRenewed.Store(true)
	defer w.isRenewed.Store(false)
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var reader sync.WaitGroup
	reader.Go(func() { // unread input would make the kernel drop the will
		for {
			if _, _, err := c.conn.next(); err != nil {
				cancel(err)
				return
			}
		}
	})
	defer reader.Wait()
	defer func() { w.hasEscaped = c.discard() }()
	defer context.AfterFunc(ctx, func() { c.socket.SetWriteDeadline(time.Unix(1, 0)) })()
	ticker := time.NewTicker(willRenewal)
	defer ticker.Stop()
	revocation, deposit := willFrame(true), willFrame(false)
	for w.rest(ctx, ticker.C) && w.isNeeded() {
		if err := c.socket.Replace(c.conn.net, revocation, deposit); err != nil {
			return err
		}
		if w.isDue() {
			return c.socket.Close() // an ordinary close sends the deposit, as the end of the process would
		}
	}
	return context.Cause(ctx)
}
