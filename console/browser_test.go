package console

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/cdproto"
	"github.com/chromedp/cdproto/cdp"
	"github.com/chromedp/cdproto/runtime"
	"github.com/chromedp/cdproto/security"
	"github.com/chromedp/chromedp"

	"github.com/leasemq/leasemq/internal/testing/testsize"
)

// browser is Chromium, which starts with the first test that needs it. All tests share it.
var browser struct {
	start sync.Once
	ctx   context.Context // nil: there is none
	stop  func()
	err   error
}

func TestMain(m *testing.M) {
	testsize.CollectLessOften()
	code := m.Run()
	if browser.stop != nil {
		browser.stop()
	}
	os.Exit(code)
}

func startBrowser() {
	if testsize.Short() { // what runs there is no Go
		return
	}
	var path string
	// The headless shell needs a quarter of the CPU time of a whole browser. Debian's script for it in /usr/bin is
	// bypassed, because killing that script would leave the browser running.
	for _, name := range []string{
		"/usr/lib/chromium/chromium-headless-shell", "chrome-headless-shell", "chromium", "google-chrome", "chromium-browser",
	} {
		if found, err := exec.LookPath(name); err == nil {
			path = found
			break
		}
	}
	if path == "" {
		return
	}
	options := chromedp.DefaultExecAllocatorOptions[:len(chromedp.DefaultExecAllocatorOptions):len(chromedp.DefaultExecAllocatorOptions)]
	options = append(options, chromedp.ExecPath(path), chromedp.DisableGPU,
		chromedp.Flag("disable-component-update", true), chromedp.WSURLReadTimeout(patience))
	if os.Geteuid() == 0 {
		options = append(options, chromedp.NoSandbox) // it does not start as root with one
	}
	allocator, stop := chromedp.NewExecAllocator(context.Background(), options...)
	ctx, end := chromedp.NewContext(allocator)
	browser.ctx, browser.stop, browser.err = ctx, func() { end(); stop() }, chromedp.Do(ctx)
}

// tab is a page in a real browser.
type tab struct {
	t   *testing.T
	ctx context.Context
}

// openTab opens the console at url. Any error that the page reports fails the test.
func openTab(t *testing.T, url string) *tab {
	t.Helper()
	browser.start.Do(startBrowser)
	if browser.err != nil {
		t.Fatal(browser.err)
	}
	if browser.ctx == nil {
		t.Skip("there is no Chromium, or the tests are short")
	}
	ctx, closeTab := chromedp.NewContext(browser.ctx, chromedp.WithNewBrowserContext())
	t.Cleanup(closeTab)
	err := chromedp.Listen(ctx, func(event any) {
		if e, thrown := event.(*runtime.EventExceptionThrown); thrown {
			t.Errorf("the page failed: %+v", e.ExceptionDetails)
		}
	})
	if err != nil {
		t.Fatal(err)
	}
	b := &tab{t: t, ctx: ctx}
	call(b, security.SetIgnoreCertificateErrors, security.SetIgnoreCertificateErrorsParams{Ignore: true}) // tests make their own
	b.run(chromedp.Navigate(url))
	b.until(`document.title !== "leasemq"`)
	b.do(`addEventListener("securitypolicyviolation", (e) => { throw new Error("the policy forbids " + e.blockedURI + " " + e.sample); })`)
	return b
}

func (b *tab) run(actions ...chromedp.Action[chromedp.Void]) {
	b.t.Helper()
	if err := chromedp.Do(b.ctx, actions...); err != nil {
		b.t.Fatal(err)
	}
}

// open goes to a page of the console.
func (b *tab) open(address string) {
	b.t.Helper()
	b.do(fmt.Sprintf("location.hash = %q", "#/"+address))
}

// eval gives the value of an expression in the page.
func eval[T any](b *tab, expression string) T {
	b.t.Helper()
	value, err := chromedp.Run(b.ctx, chromedp.Evaluate[T](expression))
	if err != nil {
		b.t.Fatalf("%s: %v", expression, err)
	}
	return value
}

// do runs a statement in the page.
func (b *tab) do(statement string) {
	b.t.Helper()
	eval[chromedp.Void](b, statement)
}

// call sends a command to the browser.
func call[P, R any](b *tab, command cdp.Command[P, R], params P) R {
	b.t.Helper()
	result, err := chromedp.Call(b.ctx, command, params)
	if err != nil {
		b.t.Fatal(err)
	}
	return result
}

// until waits until an expression is true in the page. The page may be loaded again meanwhile: the browser then refuses
// what it was asked about the old one.
func (b *tab) until(expression string) {
	b.t.Helper()
	for end := time.Now().Add(patience); ; time.Sleep(20 * time.Millisecond) {
		isTrue, err := chromedp.Run(b.ctx, chromedp.Evaluate[bool]("!!("+expression+")"))
		var refused *cdproto.Error
		if err != nil && !errors.As(err, &refused) {
			b.t.Fatalf("%s: %v", expression, err)
		}
		if isTrue {
			return
		}
		if time.Now().After(end) {
			b.t.Fatalf("it did not become true: %s (%v)\n%s", expression, err, eval[string](b, "document.body.innerText"))
		}
	}
}

// shows waits until the page shows a text.
func (b *tab) shows(text string) {
	b.t.Helper()
	b.until(fmt.Sprintf("document.body?.innerText.includes(%q)", text))
}

// press presses, without a mouse, the first button with the given text inside the node that the selector within
// matches.
func (b *tab) press(within, text string) {
	b.t.Helper()
	button := fmt.Sprintf("[...document.querySelectorAll(%q)].find((b) => b.textContent.trim() === %q)", within+" button", text)
	b.until(button)
	b.do(button + ".focus()")
	b.keys("\r")
}

// keys types keys, as in package kb.
func (b *tab) keys(keys string) {
	b.t.Helper()
	b.run(chromedp.KeyEvent(keys))
}

// TestPages has a browser show each page, and reads what it has made of it.
func TestPages(t *testing.T) {
	w := startWork(t)
	w.act("pause", url.Values{"group": {"cards"}}, http.StatusOK, nil)
	w.act("resume", url.Values{"group": {"cards"}}, http.StatusOK, nil)
	w.leased.Progress("page 7 of 12")
	b := openTab(t, w.url)
	w.awaitNote("page 7 of 12")
	for _, x := range []struct {
		address string
		want    []string
	}{
		{"", []string{"Overview", "cards", "payments"}},
		{"group?group=cards", []string{"Group cards", "Pause", "Reset position", "worker", "session timeout", "group pause", "console, browser at 127.0.0.1"}},
		{"failed?group=cards", []string{"Dead letters: 3 messages of cards", hostile, "no such account"}},
		{"failed?group=cards&each=1", []string{w.failed[0].String(), w.failed[2].String()}},
		{"leases?group=cards", []string{w.leased.ID.String(), "worker", "page 7 of 12"}},
		{"message?id=" + w.leased.ID.String(), []string{"leased to worker", "page 7 of 12"}},
		{"consumers?group=cards", []string{"Consumers of cards", "worker"}},
		{"delayed", []string{"Delayed: 1 message of payments", "later"}},
		{"ready", []string{"Ready: 1 message of payments for cards", w.sent[4].String()}},
		{"actions", []string{"group resume", "group pause", "test"}},
		{"topics", []string{"ever sent", "payments"}},
		{"topics?topic=payments", []string{w.leased.ID.String(), "order"}},
		{"message?id=" + w.failed[2].String(), []string{"payments, queue 0, offset 2", "no such account", hostile}},
		{"message?id=" + w.later.ID.String(), []string{"delayed", "Reschedule"}},
	} {
		b.open(x.address)
		for _, text := range x.want {
			b.shows(text)
		}
		page, title := eval[string](b, "document.documentElement.outerHTML"), eval[string](b, "document.title")
		if strings.Contains(page, "[object") || strings.Contains(page, "<img") || title == "run" {
			t.Errorf("%q: %s", x.address, page)
		}
	}
}

// A group can be reset from its page, which first shows the effect.
func TestResetOfAGroup(t *testing.T) {
	w := startWork(t)
	b := openTab(t, w.url)
	b.open("group?group=cards")
	b.press("#actions", "Reset position")
	b.press("dialog", "Preview")
	b.shows("come again: 0; skipped: 2; taken from consumers: 1")
	b.press("dialog", "Reset it")
	b.shows("cards was reset to latest")
	b.shows("group reset")
	b.open("ready?group=cards")
	b.shows("no new message is ready")
}

// The browser reports the closing of a dialog later, so a fast broker can let the next question open first.
func TestQuestionOutlastsTheClosingOfThePreviousOne(t *testing.T) {
	b := openTab(t, startWork(t).url)
	b.do(`void import("./ask.js").then(({ confirmed }) => {
		dialog.addEventListener("close", () => { window.reported = true; });
		confirmed("First?", "Yes");
		dialog.close();
		confirmed("Second?", "Yes").then((answer) => { window.answer = String(answer); });
	})`)
	b.until("window.reported")
	b.press("dialog", "Yes")
	b.until("window.answer")
	if got := eval[string](b, "window.answer"); got != "true" {
		t.Errorf("the answer is %s, want true", got)
	}
}

// A cancelled message is not listed as ready, and its page says who cancelled it.
func TestCancelledMessage(t *testing.T) {
	w := startWork(t)
	b := openTab(t, w.url)
	b.open("message?id=" + w.sent[4].String())
	b.press("#content", "Cancel")
	b.press("dialog", "Cancel it")
	b.shows("message cancel")
	b.shows("console, browser at 127.0.0.1")
	b.open("ready?group=cards")
	b.shows("no new message is ready")
}
