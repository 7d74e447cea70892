package console

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"net/http"
	"sync"
	"time"

	"github.com/leasemq/leasemq/client"
)

// Where the broker has users, whoever uses the page logs in. Each log-in has a connection of its own, so the broker
// itself decides what the user may see and do. The browser has a random cookie for it.

const (
	cookieName = "leasemq-console"
	// loginIdle is how long a log-in lasts that nobody uses. A page that is looked at uses it.
	loginIdle = 4 * time.Hour
	// mostLogins is how many there may be. Above that the one ends that was used longest ago.
	mostLogins = 100
)

// userHeader tells the page who is logged in.
const userHeader = "X-Leasemq-User"

// login is somebody who is logged in.
type login struct {
	user   string
	broker *client.Client
	far    bool // made from another machine. One made here may do more when there are no users, and is not for others

	// Guarded by logins.mu.
	usedAt time.Time
	idle   *time.Timer
}

type logins struct {
	mu     sync.Mutex
	byHash map[[sha256.Size]byte]*login // of the cookie
	idle   time.Duration
	closed bool
}

// of is the log-in of a request; nil: there is none.
func (l *logins) of(r *http.Request) *login {
	cookie, err := r.Cookie(cookieName)
	if err != nil {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	x := l.byHash[sha256.Sum256([]byte(cookie.Value))]
	if x != nil && isElsewhere(r) && !x.far {
		return nil
	}
	if x != nil {
		x.usedAt = time.Now()
		x.idle.Reset(l.idle)
	}
	return x
}

// add keeps a log-in, and returns the value of its cookie. After Close it is nobody's, and false.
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

// end logs x out, unless it is nil or has ended.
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
	var all []*login
	for _, x := range l.byHash {
		all = append(all, x)
	}
	l.mu.Unlock()
	for _, x := range all {
		l.end(x)
	}
}

// logIn answers the form.
func (c *Console) logIn(w http.ResponseWriter, r *http.Request) {
	r.Body = http.MaxBytesReader(w, r.Body, maxBody)
	if err := r.ParseForm(); err != nil {
		tell(w, http.StatusBadRequest, map[string]string{"error": err.Error()})
		return
	}
	if err := c.checkLeader(); err != nil {
		refuse(w, err)
		return
	}
	end, ok := c.attempts.begin(r)
	if !ok {
		w.Header().Set("Retry-After", "1")
		tell(w, http.StatusTooManyRequests, map[string]string{"error": "too many log-ins at once: try again in a second"})
		return
	}
	defer end()
	// The attempt runs to its end even if the browser hangs up, or a guesser could skip the delay of a wrong password.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(r.Context()), askTime)
	defer cancel()
	user, password := r.PostForm.Get("user"), r.PostForm.Get("password")
	if user == "" || password == "" {
		tell(w, http.StatusUnauthorized, map[string]string{"error": "a user and a password are needed"})
		return
	}
	x := &login{user: user, far: isElsewhere(r)}
	// The broker asks once. If it asks again it has lost the user, or the password is another one: then the log-in is
	// over.
	credentials := once(client.LoginAs(user, password), func() { go c.logins.end(x) })
	broker, err := c.dial(ctx, asker(r), credentials)
	if errors.Is(err, client.ErrLoginRequired) { // there are no users
		tell(w, http.StatusUnauthorized, map[string]string{"error": shown(err)})
		return
	}
	if err != nil {
		refuse(w, err)
		return
	}
	if r.Context().Err() != nil { // nobody would receive the cookie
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
	c.logins.end(c.logins.of(r)) // the one before
	http.SetCookie(w, &http.Cookie{Name: cookieName, Value: cookie, Path: "/", HttpOnly: true, SameSite: http.SameSiteStrictMode, Secure: secure(r)})
	w.Header().Set(userHeader, user)
	tell(w, http.StatusOK, struct{}{})
}

// once is l for one connection. At the next one it calls over.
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
	http.SetCookie(w, &http.Cookie{Name: cookieName, Path: "/", MaxAge: -1, HttpOnly: true, SameSite: http.SameSiteStrictMode, Secure: secure(r)})
	tell(w, http.StatusOK, struct{}{})
}

// secure tells whether the page came over TLS, also where a proxy before the console has ended it.
func secure(r *http.Request) bool {
	return r.TLS != nil || r.Header.Get("X-Forwarded-Proto") == "https"
}
