package console

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"hash/crc32"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/loginlimit"
	"github.com/leasemq/leasemq/internal/web/webport"
)

// If the broker has users, everyone who uses the page must log in. Each log-in has its own connection, so the broker
// itself decides what the user may see and do. A random cookie ties the browser to its log-in.

const (
	cookiePrefix = "leasemq-console-"
	// loginIdle is how long an unused log-in lasts. An open page keeps its log-in in use.
	loginIdle = 4 * time.Hour
	// mostLogins limits the number of log-ins. Beyond it, the least recently used one ends.
	mostLogins = 100
)

// userHeader tells the page who is logged in.
const userHeader = "X-Leasemq-User"

// login is the session of a logged-in user.
type login struct {
	user   string
	broker *client.Client
	// remote is set if the log-in came from another machine. A local log-in may have more rights while the broker has
	// no users, so other machines cannot use its cookie.
	remote bool

	// Guarded by logins.mu.
	usedAt time.Time
	idle   *time.Timer
}

type logins struct {
	mu     sync.Mutex
	byHash map[[sha256.Size]byte]*login // by the hash of the cookie
	idle   time.Duration
	closed bool
}

// of returns the log-in of a request, or nil, and restarts its idle timer.
func (l *logins) of(r *http.Request) *login {
	cookies := r.Cookies()
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, cookie := range cookies {
		if !strings.HasPrefix(cookie.Name, cookiePrefix) {
			continue
		}
		if x := l.byHash[sha256.Sum256([]byte(cookie.Value))]; x != nil && (x.remote || !webport.IsRemote(r)) {
			x.usedAt = time.Now()
			x.idle.Reset(l.idle)
			return x
		}
	}
	return nil
}

// newCookie returns the cookie for a log-in. A browser shares its cookies between all ports of a host, so the name depends
// on the console's address. The page sends that as "at", because a proxy hides it.
func newCookie(r *http.Request, value string) *http.Cookie {
	name := fmt.Sprintf("%s%08x", cookiePrefix, crc32.ChecksumIEEE([]byte(cmp.Or(r.URL.Query().Get("at"), r.Host))))
	return &http.Cookie{Name: name, Value: value, Path: "/", HttpOnly: true, SameSite: http.SameSiteStrictMode, Secure: secure(r)}
}

// add stores a log-in and returns the value of its cookie. It returns false once the console is closed.
func (l *logins) add(x *login) (cookie string, ok bool) {
	cookie = rand.Text()
	hash := sha256.Sum256([]byte(cookie))
	var oldest *login
	l.mu.Lock()
	defer func() {
		l.mu.Unlock()
		l.end(oldest)
	}()
	if l.closed {
		return "", false
	}
	if len(l.byHash) >= mostLogins {
		for _, other := range l.byHash {
			if oldest == nil || other.usedAt.Before(oldest.usedAt) {
				oldest = other
			}
		}
	}
	x.usedAt, x.idle = time.Now(), time.AfterFunc(l.idle, func() { l.end(x) })
	l.byHash[hash] = x
	return cookie, true
}

// end logs x out and closes its connection. It does nothing if x is nil or has already ended.
func (l *logins) end(x *login) {
	l.mu.Lock()
	found := false
	for hash, other := range l.byHash {
		if other == x {
			x.idle.Stop()
			delete(l.byHash, hash)
			found = true
		}
	}
	l.mu.Unlock()
	if found {
		x.broker.Close()
	}
}

func (l *logins) close() {
	l.mu.Lock()
	l.closed = true
	l.mu.Unlock()
	l.endAll()
}

func (l *logins) endAll() {
	l.mu.Lock()
	all := slices.Collect(maps.Values(l.byHash))
	l.mu.Unlock()
	for _, x := range all {
		l.end(x)
	}
}

// SetLoginIdle changes how long an unused log-in lasts, from now on. Tests use it.
func (c *Console) SetLoginIdle(idle time.Duration) {
	c.logins.mu.Lock()
	defer c.logins.mu.Unlock()
	c.logins.idle = idle
	for _, x := range c.logins.byHash {
		x.idle.Reset(idle)
	}
}

// BeginLogin counts an attempt to log in against the console's limits on concurrent attempts, so that another port of
// the broker gives a guesser no further tries. It returns false if there are too many. Otherwise the caller must call
// end when the broker has answered. All such attempts from one address count as those of one user.
func (c *Console) BeginLogin(r *http.Request) (end func(), ok bool) {
	return c.attempts.Begin(webport.CallerOf(r))
}

// logIn handles the log-in form.
func (c *Console) logIn(w http.ResponseWriter, r *http.Request) {
	r.Body = http.MaxBytesReader(w, r.Body, maxBody)
	if err := r.ParseForm(); err != nil {
		writeJSON(w, http.StatusBadRequest, map[string]string{"error": err.Error()})
		return
	}
	if err := c.checkLeader(); err != nil {
		refuse(w, err)
		return
	}
	user, password := loginlimit.CanonicalName(r.PostForm.Get("user")), r.PostForm.Get("password")
	if user == "" || password == "" {
		writeJSON(w, http.StatusUnauthorized, map[string]string{"error": "a user and a password are needed"})
		return
	}
	caller := webport.CallerOf(r)
	caller.User = user
	end, ok := c.attempts.Begin(caller)
	if !ok {
		w.Header().Set("Retry-After", "1")
		writeJSON(w, http.StatusTooManyRequests, map[string]string{"error": "too many log-ins at once: try again in a second"})
		return
	}
	// The attempt runs to its end even if the browser hangs up, or a guesser could skip the delay of a wrong password.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(r.Context()), askTime)
	defer cancel()
	x := &login{user: user, remote: webport.IsRemote(r)}
	// The credentials serve only once. If the client needs them again, for example because the user was deleted or the
	// password has changed, the log-in ends.
	credentials := once(client.LoginAs(user, password), func() { go c.logins.end(x) })
	began := time.Now()
	broker, err := c.dial(ctx, asker(r), credentials)
	if err == nil || errors.Is(err, client.ErrLoginFailed) || errors.Is(err, client.ErrLoginRequired) {
		end()
	} else {
		// The broker may have closed the connection while it delayed its answer to a wrong password. A guesser can cause
		// that by opening many connections.
		time.AfterFunc(loginlimit.Penalty-time.Since(began), end)
	}
	if errors.Is(err, client.ErrLoginRequired) { // there are no users
		writeJSON(w, http.StatusUnauthorized, map[string]string{"error": errorText(err)})
		return
	}
	if err != nil {
		refuse(w, err)
		return
	}
	if r.Context().Err() != nil { // the browser is gone and would not get the cookie
		broker.Close()
		return
	}
	x.broker = broker
	cookie, ok := c.logins.add(x)
	if !ok {
		broker.Close()
		refuse(w, client.ErrClosed)
		return
	}
	c.logins.end(c.logins.of(r)) // end the browser's previous log-in
	http.SetCookie(w, newCookie(r, cookie))
	w.Header().Set(userHeader, user)
	writeJSON(w, http.StatusOK, struct{}{})
}

// once returns a Login that calls l only the first time. Later calls fail and call over.
func once(l client.Login, over func()) client.Login {
	var told sync.Once
	return func(ctx context.Context) (user, password string, err error) {
		err = errors.New("log in again")
		told.Do(func() { user, password, err = l(ctx) })
		if user == "" {
			over()
		}
		return user, password, err
	}
}

func (c *Console) logOut(w http.ResponseWriter, r *http.Request) {
	c.logins.end(c.logins.of(r))
	ended := newCookie(r, "")
	ended.MaxAge = -1
	http.SetCookie(w, ended)
	writeJSON(w, http.StatusOK, struct{}{})
}

// secure reports whether the browser used HTTPS, either directly or to a reverse proxy.
func secure(r *http.Request) bool {
	return r.TLS != nil || r.Header.Get("X-Forwarded-Proto") == "https"
}
