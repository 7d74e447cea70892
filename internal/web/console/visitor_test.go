package console

import (
	"crypto/tls"
	"net/http"
	"net/http/cookiejar"
	"net/http/httptest"
	"net/url"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/web/webport"
)

// elsewhere is an address of another machine, as documents use them.
const elsewhere = "192.0.2.7"

// serveFar serves the console over TLS as a machine at addr sees it.
func (w *work) serveFar(addr string) (url string, trust *tls.Config) {
	web := httptest.NewTLSServer(http.HandlerFunc(func(out http.ResponseWriter, r *http.Request) {
		r.RemoteAddr = addr + ":4711"
		w.console.ServeHTTP(out, r)
	}))
	w.t.Cleanup(web.Close)
	return web.URL, web.Client().Transport.(*http.Transport).TLSClientConfig
}

// farVisitor has a browser at another machine.
func (w *work) farVisitor(addr string) *visitor {
	jar, err := cookiejar.New(nil)
	if err != nil {
		w.t.Fatal(err)
	}
	at, trust := w.serveFar(addr)
	v := &visitor{w: w, at: at, Client: http.Client{Jar: jar, Transport: &http.Transport{TLSClientConfig: trust}}}
	w.t.Cleanup(v.CloseIdleConnections)
	return v
}

func TestATrustedNetworkNeedsALoginOnlyOnceThereAreUsers(t *testing.T) {
	w := startWork(t)
	trusted := webport.TrustNetwork(w.console)
	web := httptest.NewServer(http.HandlerFunc(func(out http.ResponseWriter, r *http.Request) {
		r.RemoteAddr = elsewhere + ":4711"
		trusted.ServeHTTP(out, r)
	}))
	defer web.Close()
	far := &visitor{w: w, at: web.URL}
	far.get("groups", http.StatusOK)
	far.post("pause", url.Values{"group": {"cards"}}, http.StatusOK)
	w.addUsers()
	far.get("groups", http.StatusUnauthorized)
	far.post("resume", url.Values{"group": {"cards"}}, http.StatusUnauthorized)
}

// Other machines need a user, even if the last user is deleted while a visitor is logged in.
func TestOtherMachinesNeedAUser(t *testing.T) {
	w := startWork(t)
	far := w.farVisitor(elsewhere)
	far.get("groups", http.StatusUnauthorized)
	far.post("pause", url.Values{"group": {"cards"}}, http.StatusUnauthorized)
	if cookie := far.logIn("ada", "s3cret", http.StatusUnauthorized); cookie != nil {
		t.Errorf("a log-in without users gave %+v", cookie)
	}
	if users, err := w.client.Users(t.Context()); err != nil || len(users) != 0 {
		t.Errorf("users: %v, %v", users, err)
	}

	w.addUsers()
	far.get("groups", http.StatusUnauthorized)
	if cookie := far.logIn("ada", "s3cret", http.StatusOK); cookie == nil || !cookie.Secure || !cookie.HttpOnly || cookie.SameSite != http.SameSiteStrictMode {
		t.Errorf("the cookie is %+v", cookie)
	}
	far.get("groups", http.StatusOK)
	far.post("pause", url.Values{"group": {"cards"}}, http.StatusOK)
	for _, name := range []string{"guest", "ada"} {
		if err := w.client.DeleteUser(t.Context(), name); err != nil {
			t.Fatal(err)
		}
	}
	w.visitor().get("groups", http.StatusOK) // the local machine has full access
	far.get("groups", http.StatusUnauthorized)
	far.post("resume", url.Values{"group": {"cards"}}, http.StatusUnauthorized)
	far.get("groups", http.StatusUnauthorized)
}

// A log-in from the broker's machine is not valid from another machine.
func TestCookieOfThisMachine(t *testing.T) {
	w := startWork(t)
	w.addUsers()
	cookie := w.visitor().logIn("ada", "s3cret", http.StatusOK)
	for addr, want := range map[string]int{"127.0.0.1:4711": http.StatusOK, elsewhere + ":4711": http.StatusUnauthorized} {
		r := httptest.NewRequest(http.MethodGet, "/api/groups", nil)
		r.RemoteAddr = addr
		r.AddCookie(cookie)
		answer := httptest.NewRecorder()
		if w.console.ServeHTTP(answer, r); answer.Code != want {
			t.Errorf("from %s: %d, not %d", addr, answer.Code, want)
		}
	}
}

// A machine that guesses passwords is slowed down, and does not lock out others.
func TestLogInsAtOnce(t *testing.T) {
	w := startWork(t)
	w.addUsers()
	far, other := w.farVisitor(elsewhere), w.farVisitor("192.0.2.8")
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
	stats, err := w.client.Stats(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if i := slices.IndexFunc(stats, func(s client.Stat) bool { return s.Name == "logins_failed" }); i < 0 || stats[i].Value != uint64(count[http.StatusUnauthorized]) {
		t.Errorf("%v, and the broker has counted %+v", count, stats)
	}
	far.logIn("ada", "s3cret", http.StatusOK)
}

// TestLogInOverTLS: a browser at another machine, from the form to the end.
func TestLogInOverTLS(t *testing.T) {
	w := startWork(t)
	w.addUsers()
	at, _ := w.serveFar(elsewhere)
	b := openTab(t, at)
	b.until(`document.querySelector("#login [name=user]")`)
	b.do(`document.querySelector("#login [name=user]").value = "ada"; document.querySelector("#login [name=password]").value = "s3cret"`)
	b.press("#login", "Log in")
	b.shows("payments")
	if cookies := eval[string](b, "document.cookie"); cookies != "" {
		t.Errorf("scripts can read the cookie: %s", cookies)
	}
	b.open("group?group=cards")
	b.press("#actions", "Pause")
	b.shows("console, browser at " + elsewhere)
	b.press("header", "log out ada")
	b.until(`document.querySelector("#login [name=user]")`)
}

// A server that embeds the console may report an address without an IP, for example that of a Unix socket.
func TestAnUnparsableAddressIsRemote(t *testing.T) {
	w := startWork(t)
	for _, addr := range []string{"", "@", elsewhere, "example.com:4711"} {
		r := httptest.NewRequest(http.MethodGet, "/api/groups", nil)
		r.RemoteAddr = addr
		answer := httptest.NewRecorder()
		if w.console.ServeHTTP(answer, r); answer.Code != http.StatusUnauthorized {
			t.Errorf("from %q without a log-in: status %d", addr, answer.Code)
		}
	}
}
