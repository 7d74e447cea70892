package browsertest

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client/admin"
)

// TestLogInForm: the page asks, shows what the user may see, and forgets it.
func TestLogInForm(t *testing.T) {
	w := startWork(t)
	b := openTab(t, w.URL)
	b.shows("payments")
	w.AddUsers()
	b.do(`dispatchEvent(new Event("renew"))`)
	const form = `document.querySelector("#login [name=%s]")`
	b.until(fmt.Sprintf(form, "user"))
	for _, password := range []string{"wrong", "s3cret"} {
		b.do(fmt.Sprintf(form+`.value = "ada"; `+form+`.value = %q`, "user", "password", password))
		b.press("#login", "Log in")
		if password == "wrong" {
			b.shows("the password is wrong")
		}
	}
	b.until(`!document.getElementById("dialog").open`)
	b.shows("payments")
	b.press("header", "log out ada")
	b.until(fmt.Sprintf(form, "user"))
	if strings.Contains(eval[string](b, "document.body.innerText"), "payments") {
		t.Error("the page still shows what ada may see")
	}
}

func TestNextUserSeesNothingOfThePreviousOne(t *testing.T) {
	w := startWork(t)
	w.AddUsers()
	right, err := admin.ParseRight("look group:cards")
	if err := errors.Join(err, admin.SetRights(t.Context(), w.Client, "guest", right)); err != nil {
		t.Fatal(err)
	}
	b := openTab(t, w.URL)
	const post = `void fetch("api/%s", { method: "POST", headers: { "X-Leasemq-Console": "1" }, body: new URLSearchParams(%q) })
		.then(() => dispatchEvent(new Event("renew")))`
	const payloads = `[...document.querySelectorAll("td.payload div")].map((cell) => cell.textContent).join("")`
	b.logIn("ada", "s3cret")
	b.open("failed?group=cards&each=1")
	b.until(payloads + `.includes("onerror")`)

	b.do(fmt.Sprintf(post, "logout", "")) // the login ends without the page's knowledge
	b.until(`document.getElementById("login")`)
	if shown := eval[string](b, payloads); shown != "" {
		t.Errorf("behind the form, the page shows %s", shown)
	}
	b.logIn("guest", "gu3st")
	b.shows("log out guest")
	b.open("failed?group=cards&each=1")
	b.until(payloads)
	if shown := eval[string](b, payloads); strings.Contains(shown, "onerror") {
		t.Fatalf("guest sees %s", shown)
	}

	b.do("window.old = true;" + fmt.Sprintf(post, "login", "user=ada&password=s3cret")) // as in another tab
	b.until("!window.old")
	b.shows("log out ada")
}

func TestFailedLogoutIsReported(t *testing.T) {
	w := startWork(t)
	w.AddUsers()
	s, b := openBetween(t, w, nil)
	b.logIn("ada", "s3cret")
	b.shows("payments")
	s.down.Store(true)
	b.press("header", "log out ada")
	b.shows("You are still logged in")
}

// logInToBoth logs one browser in to two consoles, and returns to the first.
func logInToBoth(t *testing.T, first, second string) *tab {
	t.Helper()
	b := openTab(t, first)
	b.logIn("ada", "s3cret")
	b.load(second)
	b.logIn("guest", "gu3st")
	b.load(first)
	b.until(`document.getElementById("login") || !document.getElementById("logout").hidden`)
	if text := eval[string](b, "document.body.innerText"); !strings.Contains(text, "log out ada") {
		t.Fatalf("the second login has ended the first:\n%s", text)
	}
	return b
}

func TestConsolesOnOneHostHaveSeparateLogins(t *testing.T) {
	one, two := startWork(t), startWork(t)
	one.AddUsers()
	two.AddUsers()
	logInToBoth(t, one.URL, two.URL)
}

func TestUserIsOfferedOnlyAllowedButtons(t *testing.T) {
	w := startWork(t)
	w.PutSchedules(t)
	w.AddUsers()
	b := openTab(t, w.URL)
	b.logIn("guest", "gu3st")
	const buttons = `[...document.querySelectorAll("main button:not(th *, .period *)")].map((b) => b.textContent).filter((text) => text !== "Copy").join()`
	for _, address := range []string{
		"group?group=cards", "failed?each=1", "leases", "consumers", "delayed", "schedules", "topics?topic=payments", "",
		"message?id=" + w.Sent[4].String(), "message?id=" + w.Failed[0].String(),
	} {
		b.open(address)
		b.refresh()
		if got := eval[string](b, buttons); got != "" {
			t.Errorf("%q offers %s", address, got)
		}
	}

	look, err := admin.ParseRight("look *")
	manage, err2 := admin.ParseRight("manage group:c?r*")
	if err := errors.Join(err, err2, admin.SetRights(t.Context(), w.Client, "guest", look, manage), admin.PauseGroup(t.Context(), w.Client, "cards", 0)); err != nil {
		t.Fatal(err)
	}
	b.open("")
	b.shows("Paused")
	b.do(`[...document.querySelectorAll(".findings li")].find((x) => x.innerText.startsWith("Paused")).querySelector("a").click()`)
	b.press("#actions", "Resume")
	b.shows("cards is resumed")
}

// wantNoTraceOf waits for the login form, and fails if the address or a field has a text.
func (b *tab) wantNoTraceOf(text string) {
	b.t.Helper()
	b.until(`!window.old && document.getElementById("login")`)
	traces := eval[string](b, `location.href + [...document.querySelectorAll("input")].map((x) => x.value) + document.body.innerText`)
	if strings.Contains(traces, text) {
		b.t.Fatalf("the next user sees %q in: %s", text, traces)
	}
}

func TestLogoutForgetsTheFilterAndTheSearch(t *testing.T) {
	w := startWork(t)
	w.AddUsers()
	b := openTab(t, w.URL)
	b.logIn("ada", "s3cret")
	b.shows("payments")
	b.open("failed?group=cards&q=elmstreet")
	b.shows("no message matches")
	b.open("search?text=elmstreet")
	b.shows("No stored message matches")
	b.do("window.old = true")
	b.press("header", "log out ada")
	b.wantNoTraceOf("elmstreet")

	b.logIn("guest", "gu3st")
	b.shows("log out guest")
	b.do("window.old = true; history.back()")
	b.until(`!window.old && document.title.startsWith("Overview")`)
	if traces := eval[string](b, "location.href + filter.value"); strings.Contains(traces, "elmstreet") {
		t.Errorf("Back leads to the filter of the previous user: %s", traces)
	}
}

func TestLoginExpires(t *testing.T) {
	w := startWork(t)
	w.AddUsers()
	b := openTab(t, w.URL)
	b.logIn("ada", "s3cret")
	b.show("failed?group=cards&each=1&q=account")
	b.shows("onerror") // the payload, which is the page's last request

	served := w.Console.(interface{ SetLoginIdle(time.Duration) })
	served.SetLoginIdle(time.Millisecond)
	b.until(`(fetch("api/rights").then((r) => { window.status401 ||= r.status === 401; }), window.status401)`)
	served.SetLoginIdle(time.Hour)
	b.do("window.old = true")
	b.press("td", "Retry")
	b.wantNoTraceOf("account")

	b.logIn("ada", "s3cret")
	b.shows("Dead letters of cards")
	b.shows(w.Failed[2].String()) // it was not retried
}
