package httpapi

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/loginlimit"
	"github.com/leasemq/leasemq/internal/web/webport"
)

const (
	// loginIdleTime is how long an unused login is kept.
	loginIdleTime = 10 * time.Minute
	// recheckEvery is how often the password of a login is checked again. When users change their own password, the
	// broker leaves their connections open, so the old password would otherwise work for as long as it is in use.
	recheckEvery = time.Minute
	// redialEvery is the time between two attempts to log in while there is no leader.
	redialEvery = 100 * time.Millisecond
	// slotEvery is the time between two attempts to get a slot of the login limit.
	slotEvery = 10 * time.Millisecond
	// maxLogins bounds the connections to the broker. Beyond it, the login that has been unused longest ends.
	maxLogins = 256
)

var (
	errAttempts = newError(http.StatusTooManyRequests, "too_many_logins",
		"there are too many attempts to log in, so the password was not checked")
	errLogins = newError(http.StatusTooManyRequests, "too_many_logins",
		fmt.Sprintf("the API is already serving %d other logins", maxLogins))
	// errChecking makes a request wait for a slot. It never reaches a caller.
	errChecking = errors.New("other passwords from this address are being checked")
)

// loginKey identifies a login without revealing its password through the timing of a lookup. Local and remote callers
// never share a login, because a local one has all rights while the broker has no users.
type loginKey struct {
	hash   [sha256.Size]byte
	remote bool
}

// login is the connection that all requests with the same user and password share. Checking a password is slow, and
// concurrent sends on one connection share their writes and flushes.
type login struct {
	key   loginKey
	from  string          // the IP address of the caller that has started it
	ended context.Context // its cause is the error for the requests that were still using the login
	stop  context.CancelCauseFunc

	// ready is closed when the attempt to log in has finished. The fields after it are valid if err is nil.
	ready    chan struct{}
	err      error
	client   *client.Client
	producer *client.Producer
	creator  *client.Producer // creates missing topics

	// Guarded by logins.mu.
	requests int
	usedAt   time.Time
}

// logins holds the logins. Each has a goroutine (run) that opens, checks and closes its connection.
type logins struct {
	connect func(ctx context.Context, caller string) (net.Conn, error)
	limit   *loginlimit.Limit
	secret  string // the key of the hashes
	running sync.WaitGroup

	compression client.Compression

	mu     sync.Mutex // never held during a call to the broker
	byKey  map[loginKey]*login
	closed bool
}

func newLogins(o *Options) *logins {
	return &logins{
		connect: o.Connect, limit: o.LoginLimit, compression: o.Compression, secret: rand.Text(),
		byKey: map[loginKey]*login{},
	}
}

// acquire returns the login for the credentials of r. While the broker is not available, it keeps trying for
// brokerTime. After a success, the caller must call release.
func (ls *logins) acquire(r *http.Request) (*login, error) {
	spelling, password, named := r.BasicAuth()
	user, remote := loginlimit.CanonicalName(spelling), webport.IsRemote(r)
	switch {
	case !named && (remote || r.Header.Get("Authorization") != ""):
		return nil, errNoLogin
	case named && (user == "" || password == ""):
		return nil, errLogin
	}
	key := loginKey{sha256.Sum256([]byte(ls.secret + spelling + ":" + password)), remote} // a spelling has no colon
	for deadline := time.Now().Add(brokerTime); ; {
		l, err := ls.join(key, r, user, password, time.Now().Before(deadline))
		if err == errChecking {
			time.Sleep(slotEvery)
			continue
		}
		if err != nil {
			return nil, err
		}
		if err = l.awaitReady(deadline); err == nil {
			provenOf(r).Add(user)
			return l, nil
		}
		ls.release(l)
		if !isOutage(err) {
			return nil, err
		}
		if time.Until(deadline) < redialEvery {
			return nil, context.DeadlineExceeded
		}
		time.Sleep(redialEvery)
	}
}

// isOutage reports whether an attempt to log in has failed without a verdict on the user.
func isOutage(err error) bool {
	refusal, refused := errors.AsType[*client.StatusError](err)
	return !isLoginRefusal(err) && !(refused && refusal.Status == client.StatusLimitExceeded)
}

func (l *login) awaitReady(deadline time.Time) error {
	select {
	case <-l.ready: // the usual case needs no timer
		return l.err
	default:
	}
	select {
	case <-l.ready:
		return l.err
	case <-time.After(time.Until(deadline)):
		return context.DeadlineExceeded
	}
}

// join counts a request as a user of the login with a key, and starts that login if there is none. A caller
// that is over its limit gets errAttempts in either case, so that it cannot tell whether its password is right. With
// mayWait, it gets errChecking instead while one of its slots may become free soon.
func (ls *logins) join(key loginKey, r *http.Request, user, password string, mayWait bool) (*login, error) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	if ls.closed {
		return nil, errStopping
	}
	l, caller := ls.byKey[key], webport.CallerOf(r)
	caller.User = user
	from, _, _ := net.SplitHostPort(caller.Addr)
	accepted := l != nil && l.client != nil
	switch {
	case l != nil && user == "", provenOf(r).Exempts(user, accepted):
	case l != nil && !accepted && l.from == from: // this guess already has a slot
	case mayWait && user != "" && ls.limit.Checking(caller):
		return nil, errChecking
	case l == nil:
		var err error
		if l, err = ls.start(key, caller, user, password); err != nil {
			return nil, err
		}
		l.from = from
	case !ls.limit.Try(caller, true):
		return nil, errAttempts
	}
	l.requests++
	return l, nil
}

// start adds a login, and begins to check its password. The caller holds ls.mu.
func (ls *logins) start(key loginKey, caller loginlimit.Caller, user, password string) (*login, error) {
	endAttempt, ok := func() {}, true
	if user != "" {
		endAttempt, ok = ls.limit.Begin(caller)
	}
	if !ok {
		return nil, errAttempts
	}
	if len(ls.byKey) >= maxLogins && !ls.evictUnused() {
		time.AfterFunc(loginlimit.Penalty, endAttempt) // the error reveals that the password is not one of those in use
		return nil, errLogins
	}
	l := &login{key: key, ready: make(chan struct{})}
	l.ended, l.stop = context.WithCancelCause(context.Background())
	ls.byKey[key] = l
	o := ls.clientOptions(caller.Addr, user, password)
	ls.running.Go(func() { ls.run(l, o, endAttempt) })
	return l, nil
}

// provenOf returns the users as which the connection of r has logged in. It returns nil for a trusted proxy, whose
// connections carry the requests of many callers.
func provenOf(r *http.Request) *loginlimit.Proven {
	if webport.CallerOf(r).Proxied {
		return nil
	}
	return &connectionOf(r).proven
}

func (ls *logins) clientOptions(caller, user, password string) client.Options {
	return client.Options{
		ClientInfo: "HTTP API, for all callers with this login", Login: client.LoginAs(user, password),
		Logger: slog.New(slog.DiscardHandler),
		Dialer: func(ctx context.Context, _ string) (net.Conn, error) { return ls.connect(ctx, caller) },
	}
}

// evictUnused ends the login that has been unused longest, and reports whether there was one. The caller holds ls.mu.
func (ls *logins) evictUnused() bool {
	var oldest *login
	for _, l := range ls.byKey {
		if l.requests == 0 && l.client != nil && (oldest == nil || l.usedAt.Before(oldest.usedAt)) {
			oldest = l
		}
	}
	if oldest != nil {
		ls.endLocked(oldest, errUnavailable)
	}
	return oldest != nil
}

func (ls *logins) release(l *login) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	l.requests--
	l.usedAt = time.Now()
}

// run logs in, and then keeps the connection until the login ends. The attempt does not depend on a request, so a
// guesser who disconnects cannot skip the delay of a wrong password.
func (ls *logins) run(l *login, o client.Options, endAttempt func()) {
	watched := o
	watched.OnLoginRefused = func(error) { ls.end(l, errLogin) }
	c, err := client.Dial(l.ended, brokerName, watched)
	// Remembered passwords are accepted during an outage, so a quick failure would be a free guess.
	for began := time.Now(); err != nil && isOutage(err) && l.ended.Err() == nil && time.Since(began) < loginlimit.Penalty; {
		time.Sleep(redialEvery)
		c, err = client.Dial(l.ended, brokerName, watched)
	}
	endAttempt()
	if l.err = err; err != nil {
		ls.end(l, err)
		close(l.ready)
		return
	}
	defer c.Close()
	ls.mu.Lock()
	l.client, l.producer = c, c.Producer(client.ProducerOptions{Compression: ls.compression})
	l.creator = c.Producer(client.ProducerOptions{Create: true, Compression: ls.compression})
	ls.mu.Unlock()
	close(l.ready)

	ticker := time.NewTicker(recheckEvery)
	defer ticker.Stop()
	for {
		select {
		case <-l.ended.Done():
			return
		case <-ticker.C:
		}
		if ls.endIfIdle(l) {
			return
		}
		if probe, err := client.Dial(l.ended, brokerName, o); err == nil {
			probe.Close()
		} else if isLoginRefusal(err) {
			ls.end(l, errLogin)
		}
	}
}

// brokerName stands for the broker's address in the errors of a client.
const brokerName = "this process"

func (ls *logins) endIfIdle(l *login) bool {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	idle := l.requests == 0 && time.Since(l.usedAt) >= loginIdleTime
	if idle {
		ls.endLocked(l, errUnavailable)
	}
	return idle
}

// end removes l and makes its goroutine close the connection. Requests that are using it fail with why.
func (ls *logins) end(l *login, why error) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	ls.endLocked(l, why)
}

func (ls *logins) endLocked(l *login, why error) {
	if ls.byKey[l.key] == l {
		delete(ls.byKey, l.key)
	}
	l.stop(why)
}

// close ends all logins, and waits until their connections are closed.
func (ls *logins) close() {
	ls.mu.Lock()
	ls.closed = true
	for _, l := range ls.byKey {
		ls.endLocked(l, errStopping)
	}
	ls.mu.Unlock()
	ls.running.Wait()
}
