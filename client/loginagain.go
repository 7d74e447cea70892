package client

import (
	"context"
	"errors"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// A broker can get its first user while clients are connected. It then answers their calls with LOGIN_REQUIRED, and
// does not perform them. A client with credentials logs in on its existing connection, which preserves its sessions and
// waiting pops, and sends those calls again.
//
// The refused calls are deferred (retry.go) until the login has succeeded and all earlier SENDs have been answered.
// Otherwise a refused SEND could be retried after a later SEND of its lane was stored.

// deferForLogin defers x and returns true if x was refused with LOGIN_REQUIRED. It starts a login if none is running.
func (l *link) deferForLogin(from *conn, x *call) bool {
	if x.status != protocol.LoginRequired || x.err == nil || !l.login.knowsUser() || x.op() == protocol.OpLogin {
		return false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if x.abandoned || x.ownerGone || l.closed || x.retryFor > 0 && !x.retries(time.Now()) {
		return false
	}
	x.lastErr, x.err = x.err, nil
	l.hold()
	l.deferCall(x)
	if l.conn == from && !l.loggingIn {
		l.loggingIn = true
		l.logins.Go(func() { l.logInAgain(from) })
	}
	return true
}

// logInAgain logs in on the established connection c. While the login is refused, it keeps the connection and its
// sessions, and retries, because the operator may not have created this client's user yet.
func (l *link) logInAgain(c *conn) {
	for wait := minLoginRetry; ; wait = min(2*wait, maxLoginRetry) {
		err := l.logInOver(c)
		if err == nil {
			break
		}
		if errors.Is(err, errNoUser) {
			l.endRefused(c)
			return
		}
		// A GOODBYE may have the status of a refusal, but says nothing about the password that was tried.
		if e, ok := errors.AsType[*StatusError](err); !loginRefused(err) || ok && e.Op == protocol.OpGoodbye {
			c.fail(err)
			return
		}
		l.noteDown(c, err)
		l.reportLoginRefused(err, wait)
		timer := time.NewTimer(wait)
		select {
		case <-timer.C:
		case <-c.dead:
			timer.Stop()
			return
		}
	}
	l.noteDown(c, nil)
	l.log.Info("logged in, since the broker has users", "broker", l.addr)
	l.loggedIn.Store(true)
	l.resumeAfterLogin()
}

// endRefused fails the calls that are deferred for a login, because the client has no user to log in as.
func (l *link) endRefused(c *conn) {
	var refused []*call
	l.mu.Lock()
	if l.conn != c {
		l.mu.Unlock()
		return
	}
	for x, next := l.deferred.first, (*call)(nil); x != nil; x = next {
		next = x.next
		if errors.Is(x.lastErr, ErrLoginRequired) {
			l.deferred.remove(x)
			x.state, x.err = callFinished, x.withDoubt(x.lastErr)
			refused = append(refused, x)
		}
	}
	l.loggingIn = false
	l.requeueDeferred()
	c.wakeWriter()
	l.mu.Unlock()
	for _, x := range refused {
		l.finish(x)
	}
}

// logInOver makes one login attempt on c, using ordinary calls.
func (l *link) logInOver(c *conn) error {
	ctx, cancel := context.WithTimeout(l.ctx, l.opts.ConnectTimeout)
	defer cancel()
	return l.login.run(ctx, func(ctx context.Context, request *protocol.LoginRequest) (string, bool, error) {
		select {
		case <-c.dead:
			return "", false, c.err
		default:
		}
		var answer protocol.LoginAnswer
		err := l.roundTripAliased(ctx, protocol.OpLogin, request, &answer)
		return string(answer.Data), answer.Done, err
	})
}

// noteDown records why c cannot carry calls, for the errors of calls that time out.
func (l *link) noteDown(c *conn, why error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.conn == c {
		l.down = why
	}
}

// resumeAfterLogin sends the calls that were deferred for a login, once no retryable SEND is unanswered.
func (l *link) resumeAfterLogin() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.loggingIn || l.conn == nil {
		return
	}
	for _, x := range l.pending {
		if x.retryFor > 0 {
			return
		}
	}
	l.loggingIn = false
	l.loggedIn.Store(false)
	l.requeueDeferred()
	l.conn.wakeWriter()
}
