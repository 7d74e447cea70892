package console

import (
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/client"
)

func TestPreviewOfABody(t *testing.T) {
	for _, x := range []struct{ body, kind, text string }{
		{"", "text", ""},
		{"{\n  \"a\": 1\n}\n", "text", `{ "a": 1 }`},
		{"\x89PNG\r\n", "binary", "89 50 4e 47 0d 0a"},
		{strings.Repeat("\x00", 4<<20), "binary", strings.TrimSpace(strings.Repeat("00 ", previewBinaryBytes))},
		{strings.Repeat("\x80", 5000), "binary", strings.TrimSpace(strings.Repeat("80 ", previewBinaryBytes))},
		{strings.Repeat("€", 1<<20), "text", strings.Repeat("€", previewTextBytes/3) + "…"},
	} {
		if got, want := previewOf([]byte(x.body)), (preview{x.kind, x.text, len(x.body)}); got != want {
			t.Errorf("%.20q: got %+v, want %+v", x.body, got, want)
		}
	}
}

func TestPreviewsOfLargeBodiesAreSpreadOverRequests(t *testing.T) {
	w := startWork(t)
	m := &client.Message{Topic: "payments", Body: []byte(strings.Repeat("x", 4<<20))}
	r, err := w.client.Producer(client.ProducerOptions{}).Send(t.Context(), m)
	if err != nil {
		t.Fatal(err)
	}
	q := url.Values{}
	for range maxPreviews {
		q.Add("m", r.ID.String())
	}
	var got []preview
	if w.ask("previews", q, &got); len(got) != maxPreviewReadSize/len(m.Body) || got[0].Bytes != len(m.Body) {
		t.Errorf("got %d previews: %+v", len(got), got)
	}
	q.Add("m", r.ID.String())
	response, err := http.Get(w.url + "/api/previews?" + q.Encode())
	w.read(response, err, http.StatusBadRequest, nil)
}

func TestPreviewsNeedTheRightToTheTopic(t *testing.T) {
	w := startWork(t)
	w.addUsers()
	right, err := client.ParseRight("look group:cards")
	if err := errors.Join(err, w.client.AddUser(t.Context(), "clerk", "cl3rk", right)); err != nil {
		t.Fatal(err)
	}
	clerk := w.visitor()
	clerk.logIn("clerk", "cl3rk", http.StatusOK)
	var leases struct{ List list[map[string]any] }
	r, err := clerk.Get(clerk.at + "/api/leases")
	w.read(r, err, http.StatusOK, &leases)
	row := leases.List.Rows[0]
	q := url.Values{"m": {
		fmt.Sprint(row["id"], " ", row["topic"], " ", row["queue"], " ", row["offset"]),
		w.failed[0].String() + " payments", w.later.ID.String(),
	}}
	var got []preview
	r, err = clerk.Get(clerk.at + "/api/previews?" + q.Encode())
	w.read(r, err, http.StatusOK, &got)
	if fmt.Sprint(got) != fmt.Sprint([]preview{{Kind: "hidden"}, {Kind: "hidden"}, {Kind: "gone"}}) {
		t.Errorf("got %+v", got)
	}
}

func TestEveryListShowsTheStartOfThePayload(t *testing.T) {
	w := startWork(t)
	b := openTab(t, w.url)
	for _, address := range []string{"ready", "leases", "delayed", "topics?topic=payments", "failed?each=1"} {
		b.show(address)
		b.until(fmt.Sprintf(`document.querySelector("td.payload div")?.textContent === %q`, hostile))
	}
	w.sendBodies("odd", "\x1b[2Jcleared\u202e")
	b.show("topics?topic=odd")
	b.shows(`\x1b[2Jcleared\u202e`)
	b.until(`document.title !== "run" && !document.querySelector("main img")`)
}

func TestJobPageFormatsItsPayload(t *testing.T) {
	w := startWork(t)
	const sent = `{"id":9007199254740993,"a\"}":[1.50,{ }],"html":"<img src=x>"}`
	const formatted = "{\n  \"id\": 9007199254740993,\n  \"a\\\"}\": [\n    1.50,\n    {}\n  ],\n  \"html\": \"<img src=x>\"\n}"
	deep := strings.Repeat("[", 9000) + strings.Repeat("]", 9000)
	long := `["` + strings.Repeat("x", 2*maxShownBody) + `"]`
	ids := w.sendBodies("payments", sent, "\x89PNG"+strings.Repeat("\x00", 2*maxShownBody), deep, long)
	b := openTab(t, w.url)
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
