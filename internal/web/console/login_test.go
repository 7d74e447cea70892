package console

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"net/http/cookiejar"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/system/loginlimit"
	_ "github.com/leasemq/leasemq/internal/testing/fastlogin"
	"github.com/leasemq/leasemq/internal/testing/testwait"
	"github.com/leasemq/leasemq/internal/web/console/consoletest"
)

// visitor is an HTTP client that acts as one user's browser.
type visitor struct {
	w  *consoletest.Work
	at string // the console
	http.Client
}

func newVisitor(w *consoletest.Work) *visitor {
	jar, err := cookiejar.New(nil)
	if err != nil {
		w.T.Fatal(err)
	}
	return &visitor{w, w.URL, http.Client{Jar: jar}}
}

func (v *visitor) get(path string, code int) {
	v.w.T.Helper()
	r, err := v.Get(v.at + "/api/" + path)
	v.w.Read(r, err, code, nil)
}

// asks sends a request as the page does.
func (v *visitor) asks(path string, q url.Values) (*http.Response, error) {
	request, err := http.NewRequest(http.MethodPost, v.at+"/api/"+path, strings.NewReader(q.Encode()))
	if err != nil {
		return nil, err
	}
	request.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	request.Header.Set("X-Leasemq-Console", "1")
	return v.Do(request)
}

// post returns the cookie that the console has set; nil: none.
func (v *visitor) post(path string, q url.Values, code int) *http.Cookie {
	v.w.T.Helper()
	r, err := v.asks(path, q)
	v.w.Read(r, err, code, nil)
	if list := r.Cookies(); len(list) > 0 {
		return list[0]
	}
	return nil
}

func (v *visitor) logIn(user, password string, code int) *http.Cookie {
	v.w.T.Helper()
	return v.post("login", url.Values{"user": {user}, "password": {password}}, code)
}

// Once the broker has a user, every request needs a log-in, and a visitor has the permissions of the logged-in user.
func TestLogInToTheConsole(t *testing.T) {
	t.Setenv("LEASEMQ_USER", "ada") // must not apply to visitors of the page
	t.Setenv("LEASEMQ_PASSWORD", "s3cret")
	w := startWork(t)
	stranger, ada, guest := newVisitor(w), newVisitor(w), newVisitor(w)
	stranger.get("groups", http.StatusOK)
	w.AddUsers()
	paused := url.Values{"group": {"cards"}}
	stranger.get("groups", http.StatusUnauthorized)
	stranger.post("pause", paused, http.StatusUnauthorized)
	stranger.logIn("ada", "gu3st", http.StatusUnauthorized)
	stranger.logIn("", "", http.StatusUnauthorized)
	stranger.get("groups", http.StatusUnauthorized)
	r, err := w.Post("login", url.Values{"user": {"ada"}, "password": {"s3cret"}}, nil)
	w.Read(r, err, http.StatusForbidden, nil) // a form of another site

	cookie := ada.logIn("ada", "s3cret", http.StatusOK)
	if cookie == nil || !cookie.HttpOnly || cookie.SameSite != http.SameSiteStrictMode || cookie.Secure || len(cookie.Value) < 26 {
		t.Errorf("the cookie is %+v", cookie)
	}
	guest.logIn("guest", "gu3st", http.StatusOK)
	ada.get("groups", http.StatusOK)
	guest.get("groups", http.StatusOK)
	guest.post("pause", paused, http.StatusForbidden)
	ada.post("pause", paused, http.StatusOK)
	stranger.get("groups", http.StatusUnauthorized)

	ada.post("logout", nil, http.StatusOK)
	ada.get("groups", http.StatusUnauthorized)
	r, err = http.Get(w.URL + "/api/groups") // the cookie is no longer valid
	w.Read(r, err, http.StatusUnauthorized, nil)
	request, _ := http.NewRequest(http.MethodGet, w.URL+"/api/groups", nil)
	request.AddCookie(cookie)
	r, err = http.DefaultClient.Do(request)
	w.Read(r, err, http.StatusUnauthorized, nil)

	// A user who is gone is logged out.
	if err := admin.DeleteUser(t.Context(), w.Client, "guest"); err != nil {
		t.Fatal(err)
	}
	guest.get("groups", http.StatusUnauthorized)
}

// A user who may see one group and its topic gets their complete pages, except for the action log.
func TestPagesOfAUserWithFewRights(t *testing.T) {
	w := startWork(t)
	w.AddUsers()
	group, err := admin.ParseRight("look group:cards")
	topic, err2 := admin.ParseRight("look topic:payments")
	if err := errors.Join(err, err2, admin.AddUser(t.Context(), w.Client, "clerk", "cl3rk", nil, group, topic)); err != nil {
		t.Fatal(err)
	}
	clerk := newVisitor(w)
	clerk.logIn("clerk", "cl3rk", http.StatusOK)
	for _, path := range []string{
		"groups", "group?group=cards", "failed?group=cards", "letters?group=cards", "leases?group=cards", "sessions?group=cards", "ready?group=cards",
		"blocked-jobs?group=cards", "delayed?topic=payments", "topics", "stored?topic=payments", "message?id=" + w.Failed[0].String(), "body?id=" + w.Failed[0].String(),
	} {
		clerk.get(path, http.StatusOK)
	}
	clerk.get("actions", http.StatusForbidden)
}

// Log-ins end when they are idle, and when there are too many.
func TestLogInsEnd(t *testing.T) {
	w := startWork(t)
	w.AddUsers()
	first := newVisitor(w)
	first.logIn("ada", "s3cret", http.StatusOK)
	cookies := map[string]bool{}
	for range mostLogins {
		cookies[newVisitor(w).logIn("guest", "gu3st", http.StatusOK).Value] = true
	}
	if n := len(w.Console.(*Console).logins.byHash); n != mostLogins || len(cookies) != mostLogins {
		t.Errorf("%d log-ins, %d cookies", n, len(cookies))
	}
	first.get("groups", http.StatusUnauthorized)

	w.Console.(*Console).logins.idle = 100 * time.Millisecond
	first.logIn("ada", "s3cret", http.StatusOK)
	testwait.Until(t, "the idle login has ended", func() bool {
		w.Console.(*Console).logins.mu.Lock()
		defer w.Console.(*Console).logins.mu.Unlock()
		return len(w.Console.(*Console).logins.byHash) == mostLogins-1
	})
	first.get("groups", http.StatusUnauthorized)
}

func TestOverviewCountsWhatTheUserSees(t *testing.T) {
	w := startWork(t)
	w.AddUsers()
	right, err := admin.ParseRight("manage shop.*")
	if err := errors.Join(err, admin.AddUser(t.Context(), w.Client, "shop", "s3cret", nil, right)); err != nil {
		t.Fatal(err)
	}
	for user, none := range map[string]bool{"shop": true, "ada": false} {
		v := newVisitor(w)
		v.logIn(user, "s3cret", http.StatusOK)
		var got struct{ Figures map[string]string }
		r, err := v.Get(v.at + "/api/groups")
		w.Read(r, err, http.StatusOK, &got)
		for _, name := range []string{"leases", "dead_letters", "delay_pending"} {
			if (got.Figures[name] == "0") != none {
				t.Errorf("%s sees %q %s", user, got.Figures[name], name)
			}
		}
	}
}

func TestPasswordResetEndsConsoleLogIns(t *testing.T) {
	w := startWork(t)
	w.AddUsers()
	ada, guest := newVisitor(w), newVisitor(w)
	ada.logIn("ada", "s3cret", http.StatusOK)
	guest.logIn("guest", "gu3st", http.StatusOK)
	if err := admin.SetPassword(t.Context(), w.Client, "guest", "n3w"); err != nil {
		t.Fatal(err)
	}
	guest.get("groups", http.StatusUnauthorized)
	ada.get("groups", http.StatusOK)
	guest.logIn("guest", "n3w", http.StatusOK)
	guest.get("groups", http.StatusOK)
}

// The attempt must hold its place under the limit until the broker has refused the password.
func TestHangingUpDoesNotCutALogInShort(t *testing.T) {
	w := startWork(t)
	w.AddUsers()
	ctx, hangUp := context.WithCancel(t.Context())
	hangUp()
	r := httptest.NewRequestWithContext(ctx, http.MethodPost, "/api/login", strings.NewReader("user=ada&password=guess"))
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	r.Header.Set("X-Leasemq-Console", "1")
	answer := httptest.NewRecorder()
	if w.Console.ServeHTTP(answer, r); !strings.Contains(answer.Body.String(), "the password is wrong") {
		t.Errorf("the attempt ended with %d %s", answer.Code, answer.Body)
	}
}

func TestLogInThatIsCutShortCountsAsAGuess(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &Console{
			attempts: loginlimit.New(slog.New(slog.DiscardHandler)),
			dial: func(context.Context, Asker, client.Login) (*client.Client, error) {
				return nil, client.ErrConnectionLost
			},
		}
		try := func(user string, want int) {
			t.Helper()
			form := url.Values{"user": {user}, "password": {"guess"}}.Encode()
			r, answer := httptest.NewRequest(http.MethodPost, "/api/login", strings.NewReader(form)), httptest.NewRecorder()
			r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
			if c.logIn(answer, r); answer.Code != want {
				t.Errorf("%+q: got %d %s, want %d", user, answer.Code, answer.Body, want)
			}
		}
		try("ada", http.StatusBadGateway)
		try("ada", http.StatusBadGateway)
		try("ada", http.StatusTooManyRequests)
		try("a\u00adda", http.StatusTooManyRequests)
		time.Sleep(loginlimit.Penalty)
		synctest.Wait()
		try("ada", http.StatusBadGateway)
	})
}

func TestRightToCancelSuffices(t *testing.T) {
	w := startWork(t)
	w.AddUsers()
	right, err := admin.ParseRight("look,cancel *")
	operator, dialErr := w.Console.(*Console).dial(t.Context(), Asker{}, client.LoginAs("ada", "s3cret"))
	if err := errors.Join(err, dialErr); err != nil {
		t.Fatal(err)
	}
	defer operator.Close()
	sent, err := operator.Producer(client.ProducerOptions{Create: true}).Send(t.Context(), &client.Message{Topic: "chats", Delay: time.Hour})
	if err := errors.Join(err, admin.AddUser(t.Context(), operator, "support", "pw", nil, right)); err != nil {
		t.Fatal(err)
	}
	guest, support, job := newVisitor(w), newVisitor(w), url.Values{"id": {sent.ID.String()}}
	guest.logIn("guest", "gu3st", http.StatusOK)
	guest.post("cancel", job, http.StatusForbidden)
	support.logIn("support", "pw", http.StatusOK)
	support.post("cancel", job, http.StatusOK)
	if m, err := operator.FindJob(t.Context(), client.JobRef{ID: sent.ID}); err != nil || m.State != client.MessageTakenBack {
		t.Errorf("after the cancellation: %+v, %v", m, err)
	}
}
