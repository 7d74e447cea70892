package console

import (
	"net/url"
	"testing"

	"github.com/leasemq/leasemq/client"
)

func TestTopicsShowWhatFreesAUniqueKey(t *testing.T) {
	w := startWork(t)
	o := client.TopicOptions{Queues: 1, UniqueUntil: client.UniqueUntilEnded}
	if err := w.Client.CreateTopicWith(t.Context(), "reports", o); err != nil {
		t.Fatal(err)
	}
	for topic, want := range map[string]string{"reports": "ended", "payments": ""} {
		rows := w.Rows("topics", url.Values{"q": {topic}})
		if len(rows) != 1 || rows[0]["unique"] != want || rows[0]["limits"] != "" {
			t.Errorf("topic %s has the rows %v, want unique until %q", topic, rows, want)
		}
	}
}
