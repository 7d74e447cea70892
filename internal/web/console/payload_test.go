package console

import (
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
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
	r, err := w.Client.Producer(client.ProducerOptions{}).Send(t.Context(), m)
	if err != nil {
		t.Fatal(err)
	}
	q := url.Values{}
	for range maxPreviews {
		q.Add("m", r.ID.String())
	}
	var got []preview
	if w.Ask("previews", q, &got); len(got) != maxPreviewReadSize/len(m.Body) || got[0].Bytes != len(m.Body) {
		t.Errorf("got %d previews: %+v", len(got), got)
	}
	q.Add("m", r.ID.String())
	response, err := http.Get(w.URL + "/api/previews?" + q.Encode())
	w.Read(response, err, http.StatusBadRequest, nil)
}

func TestPreviewsNeedTheRightToTheTopic(t *testing.T) {
	w := startWork(t)
	w.AddUsers()
	right, err := admin.ParseRight("look group:cards")
	if err := errors.Join(err, admin.AddUser(t.Context(), w.Client, "clerk", "cl3rk", nil, right)); err != nil {
		t.Fatal(err)
	}
	clerk := newVisitor(w)
	clerk.logIn("clerk", "cl3rk", http.StatusOK)
	var leases struct{ List list[map[string]any] }
	r, err := clerk.Get(clerk.at + "/api/leases")
	w.Read(r, err, http.StatusOK, &leases)
	row := leases.List.Rows[0]
	q := url.Values{"m": {
		fmt.Sprint(row["id"], " ", row["topic"], " ", row["queue"], " ", row["offset"]),
		w.Failed[0].String() + " payments", w.Later.ID.String(),
	}}
	var got []preview
	r, err = clerk.Get(clerk.at + "/api/previews?" + q.Encode())
	w.Read(r, err, http.StatusOK, &got)
	if fmt.Sprint(got) != fmt.Sprint([]preview{{Kind: "hidden"}, {Kind: "hidden"}, {Kind: "gone"}}) {
		t.Errorf("got %+v", got)
	}
}
