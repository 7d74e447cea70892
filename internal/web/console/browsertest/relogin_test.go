package browsertest

import (
	"strings"
	"testing"

	"github.com/leasemq/leasemq/internal/web/console/consoletest"
)

// These tests end a login while the user is at work.

const filteredLetters = "failed?group=cards&each=1&q=account"

// askToDrop logs ada in, and opens the question about the one dead letter of filteredLetters.
func askToDrop(w *consoletest.Work) *tab {
	w.T.Helper()
	b := openTab(w.T, w.URL)
	b.logIn("ada", "s3cret")
	b.show(filteredLetters)
	b.shows("onerror") // the payload, which is the page's last request
	b.press("#buttons", "Drop all")
	b.shows("Drop 1 message?")
	b.do("window.old = true")
	return b
}

// wantLoginForm checks what the form says about the last action, and that it reveals nothing else.
func (b *tab) wantLoginForm(text string) {
	b.t.Helper()
	b.wantNoTraceOf("account")
	if got := eval[string](b, "login.innerText"); !strings.Contains(got, text) {
		b.t.Fatalf("the form says %q, want %q", got, text)
	}
}

func TestSameUserContinuesAfterARestart(t *testing.T) {
	w := startWork(t)
	w.AddUsers()
	b := askToDrop(w)
	w.Stop()
	w.Served = serve(t, w.Dir, strings.TrimPrefix(w.URL, "http://"))
	b.press("dialog", "Drop")
	b.wantLoginForm("the action was not carried out")

	b.logIn("ada", "s3cret")
	b.shows("Drop of filter: account: Your login had ended")
	b.shows("Dead letters of cards")
	b.wantJobs(w.Failed[2])
	if got := eval[string](b, "filter.value"); got != "account" {
		t.Errorf("the filter is %q", got)
	}
}

// A change of leader ends all logins. The page learns of that from its poll, while the question is still open.
func TestQuestionIsOpenDuringAChangeOfLeader(t *testing.T) {
	w := startWork(t)
	w.AddUsers()
	missing := consoletest.WatchLeader(w.Console)
	b := askToDrop(w)
	missing.Store(true)
	b.shows("the cluster has no leader")
	missing.Store(false)
	b.wantLoginForm("nothing came of that dialog")

	b.logIn("guest", "gu3st") // who must not get the address of ada
	b.shows("log out guest")
	if got := eval[string](b, "location.hash + JSON.stringify(history.state)"); got != `#/{"user":"guest"}` {
		t.Errorf("the next user has the address and the state %s", got)
	}
	b.showsRow("cards", "3")
}

func TestLogoutForgetsTheGroupTheTaskAndTheError(t *testing.T) {
	w := startWork(t)
	w.FailTasks("mail", []string{"newsletter"}, true)
	w.AddUsers()
	b := openTab(t, w.URL)
	b.logIn("ada", "s3cret")
	b.show("failed?group=mail")
	b.follow("td[data-title=error] a")
	b.do("window.old = true")
	b.press("header", "log out ada")
	b.until(`!window.old && document.getElementById("login")`)
	if got := eval[string](b, "location.hash + JSON.stringify(history.state)"); got != "#/null" {
		t.Errorf("the next user finds the address and the state %s", got)
	}
}
