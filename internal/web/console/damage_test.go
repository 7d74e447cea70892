package console

import (
	"bytes"
	"net/url"
	"os"
	"testing"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/web/console/consoletest"
	"github.com/leasemq/leasemq/mmaplog"
)

func TestListsLeaveOutADamagedMessage(t *testing.T) {
	dir := t.TempDir()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	s := serve(t, dir, "")
	c, err := s.Dial(t.Context(), "test", "", client.NoLogin)
	must(err)
	must(c.CreateTopicWith(t.Context(), "jobs", client.TopicOptions{Queues: 1}))
	for _, body := range []string{"first", "second", "third"} {
		_, err := c.Producer(client.ProducerOptions{}).Send(t.Context(), &client.Message{Topic: "jobs", Body: []byte(body)})
		must(err)
	}
	c.Close()
	s.Stop()
	data, err := os.ReadFile(mmaplog.SegmentPath(dir, 0))
	must(err)
	data[bytes.Index(data, []byte("second"))] ^= 1
	must(os.WriteFile(mmaplog.SegmentPath(dir, 0), data, 0o600))

	s = serve(t, dir, "")
	defer s.Stop()
	var answer struct {
		List       struct{ Rows []struct{ Offset string } }
		Unreadable string
	}
	(&consoletest.Work{T: t, Served: s, URL: s.Web.URL}).Ask("stored", url.Values{"topic": {"jobs"}}, &answer)
	if len(answer.List.Rows) != 2 || answer.Unreadable != "1" {
		t.Errorf("got %+v, want two rows and one unreadable message", answer)
	}
}
