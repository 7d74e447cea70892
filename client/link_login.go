package client

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/xdg-go/scram"

	"github.com/leasemq/leasemq/client/internal/scramclient"
	"github.com/leasemq/leasemq/internal/config/secretfile"
	"github.com/leasemq/leasemq/protocol"
)

// Login returns the credentials for a connection. The client calls it for each new connection, so the password can
// change while the client runs. It must be safe for concurrent use. If it fails, the client tries again. If it returns
// an empty user, the connection is not logged in, and a broker with users answers ErrLoginRequired.
type Login func(ctx context.Context) (user, password string, err error)

// The environment variables that provide the default of Options.Login.
const (
	userEnv         = "LEASEMQ_USER"
	passwordEnv     = "LEASEMQ_PASSWORD"
	passwordFileEnv = "LEASEMQ_PASSWORD_FILE"
)

// LoginAs returns a Login with a fixed password.
func LoginAs(user, password string) Login {
	return func(context.Context) (string, string, error) { return user, password, nil }
}

// NoLogin is a Login without a user. It makes the client ignore credentials in the environment.
func NoLogin(context.Context) (user, password string, err error) { return "", "", nil }

// LoginFromFile returns a Login whose password is the first line of a file. The file is read for each connection.
func LoginFromFile(user, path string) Login {
	return func(context.Context) (string, string, error) {
		password, _, err := secretfile.Read(path)
		return user, password, err
	}
}

// loginFromEnv returns the Login that the environment specifies, or nil if it names no user.
func loginFromEnv() Login {
	user := os.Getenv(userEnv)
	if user == "" {
		return nil
	}
	if password := os.Getenv(passwordEnv); password != "" {
		return LoginAs(user, password)
	}
	if path := os.Getenv(passwordFileEnv); path != "" {
		return LoginFromFile(user, path)
	}
	return func(context.Context) (string, string, error) {
		return "", "", fmt.Errorf("%s is set, and neither %s nor %s", userEnv, passwordFileEnv, passwordEnv)
	}
}

// The wait between refused logins doubles within these bounds. The broker also delays and counts failed logins.
const (
	minLoginRetry = time.Second
	maxLoginRetry = 10 * time.Second
)

func (l *link) reportLoginRefused(err error, again time.Duration) {
	l.log.Error("cannot log in; trying again", "broker", l.addr, "in", again, "error", err)
	if l.opts.OnLoginRefused != nil {
		l.opts.OnLoginRefused(err)
	}
}

// authenticator logs in the connections of a client.
type authenticator struct {
	login       Login
	certificate bool // there is a TLS client certificate, which names the user if login is nil

	mu             sync.Mutex
	user, password string
	scram          *scram.Client // cached for user and password, because deriving its keys is slow
}

// loginError returns the error for a login that would fail again with the same credentials.
func loginError(status protocol.Status, message string, cause error) error {
	return &StatusError{Op: Op(protocol.OpLogin), Status: Status(status), Message: message, cause: cause}
}

// loginRefused reports whether err is a loginError, or the broker's refusal of a login.
func loginRefused(err error) bool {
	e, ok := errors.AsType[*StatusError](err)
	return ok && (e.Status == StatusLoginRequired || e.Status == StatusLoginFailed)
}

// loginLimited reports whether err is the broker's temporary refusal of a login after too many wrong passwords.
func loginLimited(err error) bool {
	e, ok := errors.AsType[*StatusError](err)
	return ok && protocol.Opcode(e.Op) == protocol.OpLogin && e.Status == StatusInternal
}

// conversation gets the credentials from Login, and starts a SCRAM exchange. It also returns the user name.
func (a *authenticator) conversation(ctx context.Context) (*scram.ClientConversation, string, error) {
	var user, password string
	var err error
	if a.login != nil {
		user, password, err = a.login(ctx)
	}
	switch {
	case err != nil:
	case user == "":
		err = errNoUser
	case password == "":
		err = errors.New("user " + user + " has no password")
	}
	if err != nil {
		return nil, user, loginError(protocol.LoginRequired, err.Error(), err)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.scram == nil || a.user != user || a.password != password {
		if a.scram, err = scramclient.New(user, password); err != nil {
			return nil, user, loginError(protocol.LoginFailed, err.Error(), nil)
		}
		a.user, a.password = user, password
	}
	return a.scram.NewConversation(), user, nil
}

// errNoUser means that the broker requires a login, and the client has no user name.
var errNoUser = errors.New("the broker requires a login: set Options.Login, or " + userEnv + " and " + passwordFileEnv)

// knowsUser reports whether the client has a Login or a certificate to log in with.
func (a *authenticator) knowsUser() bool { return a.login != nil || a.certificate }

// loginStep sends one message of a login exchange, and returns the broker's reply.
type loginStep func(ctx context.Context, request *protocol.LoginRequest) (answer string, done bool, err error)

// byCertificate logs in as the user that the TLS client certificate names.
func (a *authenticator) byCertificate(ctx context.Context, step loginStep) error {
	_, done, err := step(ctx, &protocol.LoginRequest{Mechanism: protocol.MechanismExternal})
	switch {
	case err != nil:
		return fmt.Errorf("log-in by the certificate, whose common name has to be that of a user (or set Options.Login): %w", err)
	case !done:
		return brokenLogin(errors.New("the broker did not finish the exchange"))
	}
	return nil
}

// run logs in. With a password, it also verifies the broker's proof that it knows the user.
func (a *authenticator) run(ctx context.Context, step loginStep) error {
	if a.login == nil && a.certificate {
		return a.byCertificate(ctx, step)
	}
	talk, user, err := a.conversation(ctx)
	if err != nil {
		return err
	}
	text, err := talk.Step("")
	if err != nil {
		return brokenLogin(err)
	}
	text, done, err := step(ctx, scramMessage(text))
	switch {
	case err != nil:
		return fmt.Errorf("log-in as %s: %w", user, err)
	case done && text == "": // the broker's last user was deleted after HELLO
		return nil
	case done:
		return brokenLogin(errors.New("the broker ended the exchange too early"))
	}
	if err = checkIterations(text); err == nil {
		text, err = talk.Step(text)
	}
	if err != nil {
		return brokenLogin(err)
	}
	if text, done, err = step(ctx, scramMessage(text)); err != nil {
		return fmt.Errorf("log-in as %s: %w", user, err)
	}
	if _, err := talk.Step(text); err != nil || !done || !talk.Valid() {
		return loginError(protocol.LoginFailed,
			"the broker does not prove that it knows user "+user+": it may not be the intended broker", nil)
	}
	return nil
}

func brokenLogin(err error) error {
	return fmt.Errorf("leasemq: invalid answer from the broker to a log-in: %w", err)
}

// checkIterations rejects a SCRAM challenge whose iteration count would take too long to compute. The SCRAM library
// checks that the count is present and high enough.
func checkIterations(text string) error {
	for field := range strings.SplitSeq(text, ",") {
		if n, found := strings.CutPrefix(field, "i="); found {
			if n, err := strconv.ParseUint(n, 10, 64); err != nil || n > protocol.MaxIterations {
				return fmt.Errorf("more than %d iterations", protocol.MaxIterations)
			}
		}
	}
	return nil
}

// loginStep implements the type loginStep on a new connection that carries no calls yet.
func (c *conn) loginStep(_ context.Context, request *protocol.LoginRequest) (string, bool, error) {
	body, err := c.roundTrip(protocol.OpLogin, request)
	if err != nil {
		return "", false, err
	}
	var answer protocol.LoginAnswer
	if err := protocol.DecodeAnswer(&answer, body); err != nil {
		return "", false, brokenLogin(err)
	}
	return string(answer.Data), answer.Done, nil
}

func scramMessage(text string) *protocol.LoginRequest {
	return &protocol.LoginRequest{Mechanism: protocol.MechanismScram, Data: []byte(text)}
}

// A broker can get its first user while clients are connected. It then answers their calls with LOGIN_REQUIRED, and
// does not perform them. A client with credentials logs in on its existing connection, which preserves its sessions and
// waiting pops, and sends those calls again.
//
// The refused calls are deferred (link_retry.go) until the login has succeeded and all earlier SENDs have been answered.
// Otherwise a refused SEND could be retried after a later SEND of its lane was stored.

// deferForLogin defers x and returns true if x was refused with LOGIN_REQUIRED. It starts a login if none is running.
func (l *link) deferForLogin(from *conn, x *call) bool {
	if x.status != protocol.LoginRequired || x.err == nil || x.op() == protocol.OpLogin ||
		!l.connector.login.knowsUser() {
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
		if e, ok := errors.AsType[*StatusError](err); !loginRefused(err) || ok && protocol.Opcode(e.Op) == protocol.OpGoodbye {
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
	return l.connector.login.run(ctx, func(ctx context.Context, request *protocol.LoginRequest) (string, bool, error) {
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

// noteDown records why c cannot carry calls, for the errors of calls that time out. c is nil between two connections.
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
