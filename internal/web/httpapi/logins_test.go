package httpapi

import (
	"context"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/system/loginlimit"
	_ "github.com/leasemq/leasemq/internal/testing/fastlogin"
	"github.com/leasemq/leasemq/internal/web/webport"
)

// everyRoute returns a request line for each route. The body "{}" suits all of them.
func everyRoute(t *testing.T, path string) []string {
	path = strings.Replace(path, "/groups/g/", "/", 1)
	lines := []string{
		"POST " + jobs + "/messages", "POST " + jobs + "/batches",
		"GET " + path, "GET " + path + "/result", "GET " + path + "/output", "POST " + path + "/cancel",
		"POST " + path + "/signals/ok", "GET " + path + "/steps",
	}
	for _, line := range lines[2:] {
		lines = append(lines, strings.Replace(line, "/messages/", "/groups/g/messages/", 1))
	}
	lines = append(lines, "POST "+jobs+"/keys/k/signals/ok")
	if len(lines) != len(routes) {
		t.Fatal("a route is missing")
	}
	return lines
}

func TestEveryRouteChecksItsCaller(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		path := w.send("x")
		w.addUser("stranger", "manage topic:other")
		for _, line := range everyRoute(t, path) {
			try := func(headers ...string) *response {
				t.Helper()
				return w.roundTrip(w.newRequest(line, strings.NewReader("{}"), headers...))
			}
			try().want(401, "login_required")
			try("Authorization: Bearer x").want(401, "login_required")
			try(basic("root", "")).want(401, "login_failed")
			try(basic("root", "guess")).want(401, "login_failed").after(time.Second)
			try(as("stranger")).want(403, "not_allowed")
			try(as("root"), "Origin: https://site.example").want(403, "cross_origin")
			try(as("root"), "Sec-Fetch-Site: cross-site").want(403, "cross_origin")
			try(as("root"), "Sec-Fetch-Site: same-site").want(403, "cross_origin")
			try(as("root"), "Host: site.example").want(403, "wrong_host")
		}
		w.wantStored(1)
		w.do("GET "+path+"/result", as("root"), "Host: mq.example:443").want(202, "ready")
		w.do("OPTIONS "+jobs+"/messages", "Origin: https://site.example").want(405)

		w.addUser("reader", "look topic:jobs")
		w.do("GET "+path, as("reader")).want(200, `"groups":[]`, `"hidden_groups":1`)
		for _, line := range everyRoute(t, path)[3:6] {
			w.do(line, as("reader")).want(403, "not_allowed")
		}
	}, func(o *Options) { o.Hosts = []string{"mq.example"} })
}

func TestAnotherOriginWithoutUsers(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.post(jobs+"/messages", "x", "Origin: https://site.example").want(403, "cross_origin", notStored)
		w.post(jobs+"/messages", "x", "Origin: null").want(403)
		w.wantStored(0)
	})
}

func TestRequestsShareOneLogin(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.addUser("ada", "send topic:jobs")
		before := w.stat("logins")
		var callers sync.WaitGroup
		for range 40 { // more than the limit on concurrent attempts
			callers.Go(func() { w.send("x", as("ada")) })
		}
		callers.Wait()
		if n := w.stat("logins") - before; n != 1 {
			t.Errorf("there were %d logins", n)
		}
		w.post(jobs+"/messages", "x", basic("ada", "guess")).want(401)

		time.Sleep(loginIdleTime + recheckEvery)
		w.wantLogins(0)
	})
}

func (w *world) wantLogins(n int) {
	w.t.Helper()
	synctest.Wait()
	w.api.logins.mu.Lock()
	defer w.api.logins.mu.Unlock()
	if got := len(w.api.logins.byKey); got != n {
		w.t.Errorf("there are %d logins, want %d", got, n)
	}
}

// guessOn tries a password of ada on a new connection from an address.
func (w *world) guessOn(addr, password string, headers ...string) net.Conn {
	w.listener.caller.Store(&addr)
	c := w.open(sendHeader(0, append(headers, basic("ada", password))...))
	synctest.Wait()
	return c
}

// again repeats a send on a connection of guessOn.
func (w *world) again(c net.Conn, password string, headers ...string) *response {
	w.t.Helper()
	_, err := io.WriteString(c, sendHeader(0, append(headers, basic("ada", password))...))
	must(w.t, err)
	return w.responseOn(c)
}

func TestGuesserCannotTellARightPasswordFromAWrongOne(t *testing.T) {
	for addr, slots := range map[string]int{"192.0.2.7:1": 2, "127.0.0.1:1": 16} {
		t.Run(addr, func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				w.addUser("ada", "send topic:jobs")
				right := passwordOf("ada")
				direct := w.guessOn(addr, right)
				w.responseOn(direct).want(201)
				var guesses []net.Conn
				for i := range slots {
					guesses = append(guesses, w.guessOn(addr, fmt.Sprint(i)))
				}
				time.Sleep(loginlimit.Penalty / 2) // until then, the guesses might still turn out to be right
				wrong := w.responseOn(w.guessOn(addr, "guess")).want(429, "too_many_logins", notStored).after(0)
				w.responseOn(w.guessOn(addr, right)).want(429, wrong.body).after(0)
				w.responseOn(w.guessOn("192.0.2.8:1", right)).want(201)
				w.again(direct, right).want(201)

				// An undeclared proxy may share this connection with the guesser.
				w.again(direct, "guess").want(429)
				w.again(direct, right).want(429)
				if n := w.api.opts.LoginLimit.Refusals(); n != 4 {
					t.Errorf("%d refusals were counted", n)
				}
				for _, guess := range guesses {
					w.responseOn(guess).want(401, notStored)
				}
				w.again(direct, right).want(201)
			})
		})
	}
}

func TestSpellingsOfOneUserShareTheLimit(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.addUser("ada", "send topic:jobs")
		const send = "POST " + jobs + "/messages"
		w.do(send, basic("\uff41da", passwordOf("ada"))).want(201)
		w.do(send, basic("ada"+strings.Repeat("\u00ad", 300), passwordOf("ada"))).want(401, "login_failed").after(0)
		for w.api.opts.LoginLimit.Try(loginlimit.Caller{Addr: "127.0.0.1:1", User: "ada"}, false) {
		}
		w.do(send, basic("a\u00adda", "guess")).want(429, "too_many_logins")
	})
}

func TestRightAndWrongPasswordsWaitEquallyLongForASlot(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.addUser("ada", "send topic:jobs")
		const addr = "192.0.2.7:1"
		w.responseOn(w.guessOn(addr, passwordOf("ada"))).want(201)
		for _, password := range []string{passwordOf("ada"), "guess"} {
			guesses := []net.Conn{w.guessOn(addr, "a"), w.guessOn(addr, "b")}
			w.responseOn(w.guessOn(addr, password)).want(429, "too many attempts").after(loginlimit.Penalty / 2)
			for _, guess := range guesses {
				w.responseOn(guess).want(401)
			}
		}
	})
}

func TestRequestThatNeverGetsASlotIsCountedAsRefused(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.addUser("ada", "send topic:jobs")
		caller, limit := loginlimit.Caller{Addr: "192.0.2.7:1", User: "ada"}, w.api.opts.LoginLimit
		w.responseOn(w.guessOn(caller.Addr, passwordOf("ada"))).want(201)
		limit.Begin(caller)
		end, _ := limit.Begin(caller)
		waiting := []net.Conn{w.guessOn(caller.Addr, passwordOf("ada")), w.guessOn(caller.Addr, "guess")}
		time.Sleep(slotEvery / 2) // other checks always take the slot between two attempts of the waiting requests
		for began := time.Now(); time.Since(began) <= brokerTime; time.Sleep(10 * slotEvery) {
			end()
			end, _ = limit.Begin(caller)
		}
		for _, c := range waiting {
			w.responseOn(c).want(429, "too many attempts")
		}
		if n := limit.Refusals(); n != 2 {
			t.Errorf("%d refusals were counted", n)
		}
	})
}

func TestManyUsersAtOneAddressLogInAtOnce(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		users := strings.Fields("ada bob eve joe")
		for _, user := range users {
			w.addUser(user, "send topic:jobs")
		}
		w.listener.caller.Store(new("192.0.2.7:1"))
		var callers sync.WaitGroup
		for _, user := range users {
			callers.Go(func() { w.send("x", as(user)) })
		}
		callers.Wait()
	}, func(o *Options) {
		connect := o.Connect
		o.Connect = func(ctx context.Context, caller string) (net.Conn, error) {
			time.Sleep(50 * time.Millisecond) // the checks overlap
			return connect(ctx, caller)
		}
	})
}

func TestGuessesAreLimitedDuringAnOutage(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.addUser("ada", "send topic:jobs")
		w.responseOn(w.guessOn("192.0.2.8:1", passwordOf("ada"))).want(201)
		w.loseLeader()
		guesses := []net.Conn{w.guessOn("192.0.2.7:1", "a"), w.guessOn("192.0.2.7:1", "b")}
		w.responseOn(w.guessOn("192.0.2.7:1", passwordOf("ada"))).want(429).after(loginlimit.Penalty / 2)
		for _, guess := range guesses {
			w.responseOn(guess).want(503)
		}
	})
}

func TestLimitAppliesToTheClientsOfATrustedProxy(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.addUser("ada", "send topic:jobs")
		const proxy, guesser = "127.0.0.1:1", "X-Forwarded-For: 192.0.2.7"
		right := passwordOf("ada")
		shared := w.guessOn(proxy, right, "X-Forwarded-For: 192.0.2.8")
		w.responseOn(shared).want(201)
		guesses := []net.Conn{w.guessOn(proxy, "a", guesser), w.guessOn(proxy, "b", guesser)}
		w.again(shared, right, guesser).want(429)
		w.again(shared, right, "X-Forwarded-For: 192.0.2.8, 192.0.2.7").want(429)
		w.again(shared, right, "X-Forwarded-For: 192.0.2.8").want(201)
		w.responseOn(w.guessOn("192.0.2.7:1", right, "X-Forwarded-For: 192.0.2.8")).want(429) // it is no proxy
		for _, guess := range guesses {
			w.responseOn(guess).want(401)
		}
	}, func(o *Options) { o.Proxies, _ = webport.ParseProxies("127.0.0.1") })
}

func TestRightToCancelSuffices(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		must(t, w.admin.CreateTopicWith(t.Context(), "other", client.TopicOptions{Queues: 1}))
		w.addUser("sender", "send topic:jobs")
		w.addUser("shop", "send,cancel topic:*")
		path := w.send("x", as("shop"))
		w.do("POST "+path+"/cancel", as("sender")).want(403, "cancel")
		w.do("POST "+strings.Replace(path, "jobs", "other", 1)+"/cancel", as("shop")).want(404)
		w.do("POST "+path+"/cancel", as("shop")).want(200, `"cancelled":true`)
		w.do("GET "+path, as("shop")).want(403)
		delayed := w.post(jobs+"/messages?delay=1h", "x", as("shop")).header.Get("Location")
		w.do("POST "+delayed+"/cancel", as("shop")).want(200, "[]")
	})
}

// A broker without users accepts any password, so each one makes a login.
func TestLoginsAreBounded(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		waiting := w.begin("GET " + w.send("x") + "/result?wait=1m")
		for i := range maxLogins + 5 {
			w.send("x", basic("anyone", fmt.Sprint(i)))
		}
		w.wantLogins(maxLogins)
		if r := (<-waiting).want(202).after(time.Minute); r.field("message") != "" {
			t.Errorf("a login in use was ended: %s", r.body)
		}
	})
}

func TestChangesOfAUserEndWaits(t *testing.T) {
	for name, x := range map[string]struct {
		change func(w *world) error
		status int
	}{
		"right": {func(w *world) error {
			return admin.SetRights(w.t.Context(), w.admin, "ada", w.rights("look topic:jobs")...)
		}, 403},
		"password": {func(w *world) error { return admin.SetPassword(w.t.Context(), w.admin, "ada", "new") }, 401},
		"deletion": {func(w *world) error { return admin.DeleteUser(w.t.Context(), w.admin, "ada") }, 401},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				w.addUser("ada", "send,look *")
				path := w.send("x", as("ada"))
				result, output := w.begin("GET "+path+"/result?wait=5m", as("ada")), w.begin("GET "+path+"/output", as("ada"))
				sendAndWait := w.begin("POST "+jobs+"/messages?wait=5m", as("ada"))
				began := time.Now()
				must(t, x.change(w))
				(<-result).want(x.status)
				(<-sendAndWait).want(202, "the job is stored")
				wantEvents(t, (<-output).events())
				if took := time.Since(began); took > 2*time.Second {
					t.Errorf("the requests ended after %v", took)
				}
				w.do("GET "+path+"/output", as("ada")).want(x.status)
			})
		})
	}
}

func TestOldPasswordStopsWorking(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.addUser("ada", "send topic:jobs")
		w.send("x", as("ada"))
		own := w.dial("ada")
		defer own.Close()
		must(t, admin.SetPassword(t.Context(), own, "ada", "new"))
		w.send("x", basic("ada", "new"))
		time.Sleep(recheckEvery + 2*time.Second)
		w.post(jobs+"/messages", "x", as("ada")).want(401, notStored)
		w.send("x", basic("ada", "new"))
	})
}

func TestFirstUserEndsAnonymousAccess(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.send("x")
		w.send("x", basic("root", "guess"))
		w.send("x", as("root"))
		w.addUser("ada")
		w.post(jobs+"/messages", "x").want(401, "login_required", notStored)
		w.post(jobs+"/messages", "x", basic("root", "guess")).want(401, "login_failed", notStored)
		w.send("x", as("root"))
		w.wantStored(4)
	})
}

// wildcardListener claims to listen on all addresses.
type wildcardListener struct{ net.Listener }

func (wildcardListener) Addr() net.Addr { return &net.TCPAddr{IP: net.IPv4zero} }

// A web page whose name points at the loopback must not get the rights of a local caller.
func TestLocalCallerNeedsALocalHostOnEveryAddress(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.post(jobs+"/messages", "x", "Host: site.example").want(401, "login_required")
		w.wantStored(0)
		w.send("x")

		w.http.CloseIdleConnections()
		w.listener.caller.Store(new("192.0.2.7:1"))
		w.post(jobs+"/messages", "x", "Host: mq.example").want(401, "login_required")
	}, func(o *Options) { o.Listener = wildcardListener{o.Listener} })
}
