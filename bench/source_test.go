package bench

import (
	"testing"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/codec"
)

func TestRandomBodiesOfABatchShrinkOnlyToAboutHalf(t *testing.T) {
	const size, batch = 1024, 32
	var joined codec.Message
	for _, m := range (&Settings{Compression: "zstd"}).randomMessages(size, batch) {
		joined.Body = append(joined.Body, m.Body...)
	}
	if err := joined.Compress(codec.Zstd); err != nil || len(joined.Body) < size*batch/2 || len(joined.Body) > size*batch*3/4 {
		t.Errorf("%d bodies of %d bytes shrink to %d bytes: %v", batch, size, len(joined.Body), err)
	}
}

func TestFileThatRepeatsWithinARequestMakesTheResultDoubtful(t *testing.T) {
	const batch = 64
	for name, x := range map[string]struct {
		messages, bodyBytes int
		compression         string
		isDoubtful          bool
	}{
		"a short file":   {batch - 1, 100, "default", true},
		"a whole batch":  {batch, 100, "default", false},
		"no file":        {0, 100, "default", false},
		"no compression": {batch - 1, 100, "none", false},
		"large bodies":   {batch - 1, codec.MaxMemberBodyBytes + 1, "default", false},
	} {
		run := finishedRun("send")
		run.Compression = x.compression
		for range x.messages {
			run.FileMessages = append(run.FileMessages, client.Message{Body: make([]byte, x.bodyBytes)})
		}
		if run.doubtRepeats(batch); run.isDoubtful != x.isDoubtful {
			t.Errorf("%s: the notes are %q", name, run.report.Notes)
		}
	}
}
