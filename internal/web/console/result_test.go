package console

import (
	"io"
	"net/http"
	"net/url"
	"strings"
	"testing"
)

// finishWith acks the message that the work has leased, with a result.
func (w *work) finishWith(result string) {
	w.t.Helper()
	if err := w.leased.SetResult([]byte(result)); err != nil {
		w.t.Fatal(err)
	}
	if _, err := w.holder.Ack(w.t.Context(), w.leased); err != nil {
		w.t.Fatal(err)
	}
}

func TestBinaryResultIsADownload(t *testing.T) {
	w := startWork(t)
	const result = "\xff\x00<script>"
	job := url.Values{"id": {w.leased.ID.String()}, "group": {"cards"}}
	r, err := http.Get(w.url + "/api/result?" + job.Encode())
	w.read(r, err, http.StatusNotFound, nil)

	w.finishWith(result)
	var page struct{ Groups []jobRow }
	w.ask("message", job, &page)
	if g := page.Groups[0]; g.Result == nil || g.Result.Body != nil || !strings.Contains(g.Result.Hex, "ff 00") || *g.Attempt != 1 {
		t.Errorf("the job is %+v", g)
	}
	r, err = http.Get(w.url + "/api/result?" + job.Encode())
	if err != nil {
		t.Fatal(err)
	}
	defer r.Body.Close()
	body, err := io.ReadAll(r.Body)
	if err != nil || string(body) != result || !strings.HasPrefix(r.Header.Get("Content-Disposition"), "attachment") {
		t.Errorf("the download is %q, %v, with the headers %v", body, err, r.Header)
	}
}

func TestOutputAndResultInTheBrowser(t *testing.T) {
	w := startWork(t)
	b := openTab(t, w.url)
	b.open("message?id=" + w.leased.ID.String())
	emitted := ""
	for _, chunk := range []string{"output " + hostile, " and more"} {
		if err := w.leased.Emit([]byte(chunk)); err != nil {
			t.Fatal(err)
		}
		emitted += chunk
		b.shows(emitted) // the page refreshes by itself
	}
	w.finishWith("result " + hostile)
	b.shows("result " + hostile)
	if page := eval[string](b, "document.documentElement.outerHTML"); strings.Contains(page, "<img") {
		t.Errorf("the output or the result became markup: %s", page)
	}
}
