// Package browsertest tests the console's pages in a real browser. It is a module of its own, because the root's go.mod
// would otherwise raise the version of chromedp in the programs that import the client.
package browsertest

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os/exec"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/cdproto"
	"github.com/chromedp/cdproto/cdp"
	"github.com/chromedp/cdproto/runtime"
	"github.com/chromedp/chromedp"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/loginlimit"
	_ "github.com/leasemq/leasemq/internal/testing/fastlogin"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/internal/web/console"
	"github.com/leasemq/leasemq/internal/web/console/consoletest"
)

func newConsole(s *consoletest.Served) consoletest.Console {
	dial := func(ctx context.Context, a console.Asker, login client.Login) (*client.Client, error) {
		return s.Dial(ctx, a.Who, a.Addr, login)
	}
	return console.New(dial, loginlimit.New(slog.New(slog.DiscardHandler)))
}

func serve(t *testing.T, dir, at string, change ...func(*broker.Options)) *consoletest.Served {
	t.Helper()
	return consoletest.Serve(t, newConsole, dir, at, change...)
}

func startWork(t *testing.T) *consoletest.Work {
	t.Helper()
	return consoletest.StartWork(t, newConsole)
}

// commandPatience bounds one command to the browser, which can show a hundred pages.
const commandPatience = 5 * consoletest.Patience

// browser starts with the first test that needs it. All tests share it.
var browser struct {
	start sync.Once
	ctx   context.Context // nil if none is installed
	stop  context.CancelFunc
	err   error
}

func TestMain(m *testing.M) {
	testsize.CollectLessOften()
	m.Run()
	if browser.stop != nil {
		browser.stop()
	}
}

func startBrowser() {
	// The headless shell needs a quarter of the CPU time of a whole browser.
	for _, name := range []string{"chromium-headless-shell", "chrome-headless-shell", "chromium", "google-chrome", "chromium-browser"} {
		path, err := exec.LookPath(name)
		if err != nil {
			continue
		}
		// The defaults turn off background networking. chromedp adds --no-sandbox only for root.
		options := append(chromedp.DefaultExecAllocatorOptions[:], chromedp.ExecPath(path), chromedp.DisableGPU,
			chromedp.Flag("disable-component-update", true),
			chromedp.IgnoreCertErrors) // tests make their own certificates
		var allocator context.Context
		allocator, browser.stop = chromedp.NewExecAllocator(context.Background(), options...)
		browser.ctx, _ = chromedp.NewContext(allocator)
		browser.err = chromedp.Do(browser.ctx)
		return
	}
}

// tab is a page in a real browser.
type tab struct {
	t   *testing.T
	ctx context.Context
}

// openTab opens the console at url. Any error that the page reports fails the test.
func openTab(t *testing.T, url string) *tab {
	t.Helper()
	if testsize.Short() {
		t.Skip("the tests are short")
	}
	browser.start.Do(startBrowser)
	if browser.err != nil {
		t.Fatal(browser.err)
	}
	if browser.ctx == nil {
		t.Skip("neither Chromium nor Chrome is on the PATH")
	}
	ctx, _ := chromedp.NewContext(browser.ctx, chromedp.WithNewBrowserContext()) // so that tabs share no cookies
	t.Cleanup(func() {
		if err := chromedp.Cancel(ctx); err != nil {
			t.Error(err)
		}
	})
	err := chromedp.Listen(ctx, func(event any) {
		if thrown, ok := event.(*runtime.EventExceptionThrown); ok {
			t.Errorf("the page failed: %v", &chromedp.ExceptionError{ExceptionDetails: thrown.ExceptionDetails})
		}
	})
	if err != nil {
		t.Fatal(err)
	}
	b := &tab{t: t, ctx: ctx}
	b.load(url)
	return b
}

// load replaces the page by the console at url. Navigate alone can return before that, because it takes a call of
// history.replaceState in the old page for the end of the navigation.
func (b *tab) load(url string) {
	b.t.Helper()
	b.do("window.old = true")
	b.run(chromedp.Navigate(url))
	b.until(`!window.old && document.readyState === "complete" && document.title !== "leasemq"`)
	b.do(`addEventListener("securitypolicyviolation", (e) => { throw new Error("the policy forbids " + e.blockedURI + " " + e.sample); })`)
}

// try runs an action in the tab.
func try[T any](b *tab, action chromedp.Action[T]) (T, error) {
	ctx, cancel := context.WithTimeout(b.ctx, commandPatience)
	defer cancel()
	return chromedp.Run(ctx, action)
}

// run runs an action that must succeed.
func (b *tab) run(action chromedp.Action[chromedp.Void]) {
	b.t.Helper()
	if _, err := try(b, action); err != nil {
		b.t.Fatal(err)
	}
}

// call sends a command for which chromedp has no action.
func call[P, R any](b *tab, command cdp.Command[P, R], params P) R {
	b.t.Helper()
	ctx, cancel := context.WithTimeout(b.ctx, commandPatience)
	defer cancel()
	result, err := chromedp.Call(ctx, command, params)
	if err != nil {
		b.t.Fatalf("%s: %v", command.Method, err)
	}
	return result
}

func (b *tab) resize(width, height int64) {
	b.t.Helper()
	b.run(chromedp.EmulateViewport(width, height))
	b.do(`dispatchEvent(new Event("resize"))`) // the browser sends its own event only with the next frame
}

// eval gives the value of an expression in the page.
func eval[T any](b *tab, expression string) T {
	b.t.Helper()
	value, err := try(b, chromedp.Evaluate[T](expression))
	if err != nil {
		b.t.Fatalf("%s: %v", expression, err)
	}
	return value
}

// do runs a statement in the page. If the page is loaded again meanwhile, as it can be after any of its own requests, the
// statement's effects are lost with the old page, and the browser's refusal is no failure.
func (b *tab) do(statement string) {
	b.t.Helper()
	if _, err := try(b, chromedp.Evaluate[chromedp.Void](statement)); err != nil && !isReload(err) {
		b.t.Fatalf("%s: %v", statement, err)
	}
}

// reloadMessages are the browser's refusals of a command whose page was replaced. Their code is that of other refusals.
var reloadMessages = []string{
	"Inspected target navigated or closed", "Execution context was destroyed.", "Cannot find default execution context",
}

// isReload reports whether the browser has refused a command because the page was loaded again.
func isReload(err error) bool {
	refusal, ok := errors.AsType[*cdproto.Error](err)
	return ok && slices.Contains(reloadMessages, refusal.Message)
}

func TestAReloadIsToldFromOtherRefusals(t *testing.T) {
	b := openTab(t, startWork(t).URL)
	if _, err := try(b, chromedp.Evaluate[any]("Symbol()")); !isRefusal(err) || isReload(err) {
		t.Errorf("a value that cannot be returned: %v", err)
	}
	_, err := chromedp.Call(b.ctx, runtime.Evaluate, runtime.EvaluateParams{
		Expression: "new Promise(() => location.reload())", AwaitPromise: new(true),
	})
	if !isReload(err) {
		t.Errorf("a command that a reload interrupts: %v", err)
	}
}

// isRefusal reports whether err comes from the browser, and not from the page's script.
func isRefusal(err error) bool {
	_, ok := errors.AsType[*cdproto.Error](err)
	return ok
}

// until waits until an expression is true in the page. The page may be loaded again meanwhile: the browser then refuses
// what it was asked about the old one, and the expression throws while the new one lacks its elements. Either would end a
// chromedp.Poll.
func (b *tab) until(expression string) {
	b.t.Helper()
	for end := time.Now().Add(consoletest.Patience); ; time.Sleep(20 * time.Millisecond) {
		isTrue, err := try(b, chromedp.Evaluate[bool]("!!("+expression+")"))
		if _, threw := errors.AsType[*chromedp.ExceptionError](err); err != nil && !isRefusal(err) && !threw {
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

// open goes to a page of the console.
func (b *tab) open(address string) {
	b.t.Helper()
	b.do(fmt.Sprintf("location.hash = %q", "#/"+address))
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
	button := fmt.Sprintf("[...document.querySelectorAll(%q)].find((b) => b.textContent.trim() === %q)", within+" button:not([aria-disabled])", text)
	b.until(button)
	b.do(button + ".focus()")
	b.keys("\r")
}

// refresh has the page shown again, and waits for that.
func (b *tab) refresh() {
	b.t.Helper()
	b.do(`window.before = document.getElementById("title").firstChild; dispatchEvent(new Event("renew"))`)
	b.until(`!window.before.isConnected`)
}

// logIn fills in the form, and waits until it is gone.
func (b *tab) logIn(user, password string) {
	b.t.Helper()
	b.until(`document.querySelector("#login [name=user]")`)
	b.do(fmt.Sprintf(`login.elements.user.value = %q; login.elements.password.value = %q`, user, password))
	b.press("#login", "Log in")
	b.until(`!document.getElementById("login")`)
}

// keys types text, in which "\r", "\t" and kb.Escape press Enter, Tab and Escape.
func (b *tab) keys(keys string) {
	b.t.Helper()
	b.run(chromedp.KeyEvent(keys))
}

// object is a JSON object.
type object = map[string]any
