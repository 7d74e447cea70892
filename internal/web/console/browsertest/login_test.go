package browsertest

import (
	"fmt"
	"strings"
	"testing"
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
