package browsertest

import (
	"fmt"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/web/console/consoletest"
)

func TestEveryListShowsTheStartOfThePayload(t *testing.T) {
	w := startWork(t)
	b := openTab(t, w.URL)
	for _, address := range []string{"ready", "leases", "delayed", "topics?topic=payments", "failed?each=1"} {
		b.show(address)
		b.until(fmt.Sprintf(`document.querySelector("td.payload div")?.textContent === %q`, consoletest.Hostile))
	}
	sendBodies(w, "odd", "\x1b[2Jcleared\u202e")
	b.show("topics?topic=odd")
	b.shows(`\x1b[2Jcleared\u202e`)
	b.until(`document.title !== "run" && !document.querySelector("main img")`)
}

func TestJobPageFormatsItsPayload(t *testing.T) {
	w := startWork(t)
	const sent = `{"id":9007199254740993,"a\"}":[1.50,{ }],"html":"<img src=x>"}`
	const formatted = "{\n  \"id\": 9007199254740993,\n  \"a\\\"}\": [\n    1.50,\n    {}\n  ],\n  \"html\": \"<img src=x>\"\n}"
	deep := strings.Repeat("[", 9000) + strings.Repeat("]", 9000)
	const maxShownBody = 256 << 10 // as in package console
	long := `["` + strings.Repeat("x", 2*maxShownBody) + `"]`
	ids := sendBodies(w, "payments", sent, "\x89PNG"+strings.Repeat("\x00", 2*maxShownBody), deep, long)
	b := openTab(t, w.URL)
	shown := func(id client.MessageID) string {
		b.show("message?id=" + id.String())
		return eval[string](b, `document.querySelector("pre").textContent`)
	}
	if got := shown(ids[0]); got != formatted {
		t.Errorf("got %s", got)
	}
	b.press("#content", "Show as sent")
	b.until(fmt.Sprintf(`document.querySelector("pre").textContent === %q`, sent))
	if got := shown(ids[1]); !strings.HasPrefix(got, "00000000  89 50 4e 47 00") {
		t.Errorf("a binary body is shown as %.60q", got)
	}
	if got := shown(ids[2]); len(got) > 60*len(deep) {
		t.Errorf("%d bytes of nested arrays became %d", len(deep), len(got))
	}
	if got := shown(ids[3]); !strings.HasPrefix(got, "[\n  \"xxx") {
		t.Errorf("the beginning of a long body is shown as %.60q", got)
	}
}
