package console

import (
	"io"
	"net/http"
	"net/url"
	"strings"
	"testing"
)

func TestBinaryResultIsADownload(t *testing.T) {
	w := startWork(t)
	const result = "\xff\x00<script>"
	job := url.Values{"id": {w.Leased.ID.String()}, "group": {"cards"}}
	r, err := http.Get(w.URL + "/api/result?" + job.Encode())
	w.Read(r, err, http.StatusNotFound, nil)

	w.FinishWith(result)
	var page struct{ Groups []jobRow }
	w.Ask("message", job, &page)
	if g := page.Groups[0]; g.Result == nil || g.Result.Body != nil || !strings.Contains(g.Result.Hex, "ff 00") || *g.Attempt != 1 {
		t.Errorf("the job is %+v", g)
	}
	r, err = http.Get(w.URL + "/api/result?" + job.Encode())
	if err != nil {
		t.Fatal(err)
	}
	defer r.Body.Close()
	body, err := io.ReadAll(r.Body)
	if err != nil || string(body) != result || !strings.HasPrefix(r.Header.Get("Content-Disposition"), "attachment") {
		t.Errorf("the download is %q, %v, with the headers %v", body, err, r.Header)
	}
}
