package console

import (
	"net/http"
	"net/http/cookiejar"
	"net/http/httptest"
	"net/url"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/web/console/consoletest"
	"github.com/leasemq/leasemq/internal/web/webport"
)

// farVisitor has a browser at another machine.
func farVisitor(w *consoletest.Work, addr string) *visitor {
	jar, err := cookiejar.New(nil)
	if err != nil {
		w.T.Fatal(err)
	}
	at, trust := w.ServeFar(addr)
	v := &visitor{w: w, at: at, Client: http.Client{Jar: jar, Transport: &http.Transport{TLSClientConfig: trust}}}
	w.T.Cleanup(v.CloseIdleConnections)
	return v
}

func TestATrustedNetworkNeedsALoginOnlyOnceThereAreUsers(t *testing.T) {
	w := startWork(t)
	trusted := webport.TrustNetwork(w.Console)
	web := httptest.NewServer(http.HandlerFunc(func(out http.ResponseWriter, r *http.Request) {
		r.RemoteAddr = consoletest.Elsewhere + ":4711"
		trusted.ServeHTTP(out, r)
	}))
	defer web.Close()
	far := &visitor{w: w, at: web.URL}
	far.get("groups", http.StatusOK)
	far.post("pause", url.Values{"group": {"cards"}}, http.StatusOK)
	w.AddUsers()
	far.get("groups", http.StatusUnauthorized)
	far.post("resume", url.Values{"group": {"cards"}}, http.StatusUnauthorized)
}

// Other machines need a user, even if the last user is deleted while a visitor is logged in.
func TestOtherMachinesNeedAUser(t *testing.T) {
	w := startWork(t)
	far := farVisitor(w, consoletest.Elsewhere)
	far.get("groups", http.StatusUnauthorized)
	far.post("pause", url.Values{"group": {"cards"}}, http.StatusUnauthorized)
	if cookie := far.logIn("ada", "s3cret", http.StatusUnauthorized); cookie != nil {
		t.Errorf("a log-in without users gave %+v", cookie)
	}
	if users, err := admin.Users(t.Context(), w.Client); err != nil || len(users) != 0 {
		t.Errorf("users: %v, %v", users, err)
	}

	w.AddUsers()
	far.get("groups", http.StatusUnauthorized)
	if cookie := far.logIn("ada", "s3cret", http.StatusOK); cookie == nil || !cookie.Secure || !cookie.HttpOnly || cookie.SameSite != http.SameSiteStrictMode {
		t.Errorf("the cookie is %+v", cookie)
	}
	far.get("groups", http.StatusOK)
	far.post("pause", url.Values{"group": {"cards"}}, http.StatusOK)
	for _, name := range []string{"guest", "ada"} {
		if err := admin.DeleteUser(t.Context(), w.Client, name); err != nil {
			t.Fatal(err)
		}
	}
	newVisitor(w).get("groups", http.StatusOK) // the local machine has full access
	far.get("groups", http.StatusUnauthorized)
	far.post("resume", url.Values{"group": {"cards"}}, http.StatusUnauthorized)
	far.get("groups", http.StatusUnauthorized)
}

// A log-in from the broker's machine is not valid from another machine.
func TestCookieOfThisMachine(t *testing.T) {
	w := startWork(t)
	w.AddUsers()
	cookie := newVisitor(w).logIn("ada", "s3cret", http.StatusOK)
	for addr, want := range map[string]int{"127.0.0.1:4711": http.StatusOK, consoletest.Elsewhere + ":4711": http.StatusUnauthorized} {
		r := httptest.NewRequest(http.MethodGet, "/api/groups", nil)
		r.RemoteAddr = addr
		r.AddCookie(cookie)
		answer := httptest.NewRecorder()
		if w.Console.ServeHTTP(answer, r); answer.Code != want {
			t.Errorf("from %s: %d, not %d", addr, answer.Code, want)
		}
	}
}

// A machine that guesses passwords is slowed down, and does not lock out others.
func TestLogInsAtOnce(t *testing.T) {
	w := startWork(t)
	w.AddUsers()
	far, other := farVisitor(w, consoletest.Elsewhere), farVisitor(w, "192.0.2.8")
	const tries = 20
	codes := make(chan int, tries)
	var running sync.WaitGroup
	began := time.Now()
	for range tries {
		running.Go(func() {
			r, err := far.asks("login", url.Values{"user": {"ada"}, "password": {"guess"}})
			if err != nil {
				t.Error(err)
				return
			}
			r.Body.Close()
			codes <- r.StatusCode
		})
	}
	other.logIn("ada", "s3cret", http.StatusOK)
	running.Wait()
	close(codes)
	count := map[int]int{}
	for code := range codes {
		count[code]++
	}
	// Each that is checked takes a second, two at once.
	most := 2 * (1 + int(time.Since(began)/time.Second))
	if checked := count[http.StatusUnauthorized]; checked == 0 || checked > most || checked+count[http.StatusTooManyRequests] != tries {
		t.Errorf("%v, and at most %d should be checked", count, most)
	}
	stats, err := admin.Stats(t.Context(), w.Client)
	if err != nil {
		t.Fatal(err)
	}
	if i := slices.IndexFunc(stats, func(s admin.Stat) bool { return s.Name == "logins_failed" }); i < 0 || stats[i].Value != uint64(count[http.StatusUnauthorized]) {
		t.Errorf("%v, and the broker has counted %+v", count, stats)
	}
	far.logIn("ada", "s3cret", http.StatusOK)
}

// A server that embeds the console may report an address without an IP, for example that of a Unix socket.
func TestAnUnparsableAddressIsRemote(t *testing.T) {
	w := startWork(t)
	for _, addr := range []string{"", "@", consoletest.Elsewhere, "example.com:4711"} {
		r := httptest.NewRequest(http.MethodGet, "/api/groups", nil)
		r.RemoteAddr = addr
		answer := httptest.NewRecorder()
		if w.Console.ServeHTTP(answer, r); answer.Code != http.StatusUnauthorized {
			t.Errorf("from %q without a log-in: status %d", addr, answer.Code)
		}
	}
}
