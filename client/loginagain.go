package client

import (
	"context"
	"errors"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// A broker gets its first user while clients are connected. From then on it answers their calls with LOGIN_REQUIRED,
// and does nothing of them. A client that has a user logs in over the connection that it has, so that sessions and
// waiting pops stay as they are, and sends those calls again.
//
// Meanwhile they are parked (retry.go). They go on when the log-in is over and no SEND from before it is unanswered:
// otherwise the refusal of one might come after a later SEND of its lane was stored.

// parkForLogin parks x if it was refused because its connection is not logged in, and has that log in.
func (l *link) parkForLogin(from *conn, x *call) bool {
	if x.status != protocol.LoginRequired || x.err == nil || !l.login.knowsUser() || x.op() == protocol.OpLogin {
		return false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if x.abandoned || x.left || l.closed || x.retryFor > 0 && !x.retries(time.Now()) {
		return false
	}
	x.setback, x.err = x.err, nil
	l.hold()
	l.park(x)
	if l.conn == from && !l.loggingIn {
		l.loggingIn = true
		l.logins.Go(func() { l.logInAgain(from) })
	}
	return true
}

// logInAgain logs c in, over which calls go. While that is refused it keeps the connection, and with it the sessions
// that would end: an operator who makes users makes the first one alone.
func (l *link) logInAgain(c *conn) {
	for wait := leastLoginRetry; ; wait = min(2*wait, mostLoginRetry) {
		err := l.logInOver(c)
		if err == nil {
			break
		}
		if errors.Is(err, errNobody) {
			l.endRefused(c)
			return
		}
		// A GOODBYE may have the status of a refusal, but says nothing about the password that was tried.
		if e, ok := errors.AsType[*StatusError](err); !loginRefused(err) || ok && e.Op == protocol.OpGoodbye {
			c.fail(err)
			return
		}
		l.noteDown(c, err)
		l.complainOfLogin(err, wait)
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
	l.goOnAfterLogin()
}

// endRefused ends the calls that are parked for a log-in, since there is nobody to log in as.
func (l *link) endRefused(c *conn) {
	var refused []*call
	l.mu.Lock()
	if l.conn != c {
		l.mu.Unlock()
		return
	}
	for x, next := l.parked.first, (*call)(nil); x != nil; x = next {
		next = x.next
		if errors.Is(x.setback, ErrLoginRequired) {
			l.parked.remove(x)
			x.state, x.err = callFinished, x.withDoubt(x.setback)
			refused = append(refused, x)
		}
	}
	l.loggingIn = false
	l.unpark()
	c.wakeWriter()
	l.mu.Unlock()
	for _, x := range refused {
		l.finish(x)
	}
}

// logInOver makes one attempt, by calls.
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
		err := l.whole(ctx, protocol.OpLogin, request, &answer)
		return string(answer.Data), answer.Done, err
	})
}

// noteDown says why nothing goes over c, for the errors of calls whose time is over.
func (l *link) noteDown(c *conn, why error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.conn == c {
		l.down = why
	}
}

// goOnAfterLogin sends what is parked for a log-in, as soon as it may go.
func (l *link) goOnAfterLogin() {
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
	l.unpark()
	l.conn.wakeWriter()
}
