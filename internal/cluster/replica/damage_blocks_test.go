package replica

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/codec"
)

const jobsInBlock = 100

// sendBlock sends a block that spans several pages, and pushes it out of the buffer.
func (s *story) sendBlock() []client.SendResult {
	s.eventually("the format has blocks", time.Minute, func() bool { return s.first.format() >= codec.BlocksFormat })
	var messages []*client.Message
	for i := range jobsInBlock {
		messages = append(messages, &client.Message{Tag: fmt.Sprint("tag-", i), Body: fmt.Appendf(nil, "job-%03d.%s", i, strings.Repeat("x", 200))})
	}
	sent, err := s.producer.SendBatch(s.ctx, topic, messages)
	must(s.t, err)
	s.fill(600)
	time.Sleep(time.Second)
	if got := s.first.metric("messages_stored_in_blocks"); got < jobsInBlock {
		s.t.Fatalf("%d messages are in blocks", got)
	}
	return sent
}

func TestDamagedBlockIsRestoredForPopsAndLookups(t *testing.T) {
	t.Parallel()
	for fault, inject := range map[string]func(*node){
		"flipped bit":          func(x *node) { x.flip("job-050") },
		"sector of the rows":   func(x *node) { x.loseSector("tag-0", 1) },
		"sector of the bodies": func(x *node) { x.loseSector("job-050", 1) },
	} {
		for _, reader := range []string{"pop", "lookup"} {
			t.Run(fault+", "+reader, func(t *testing.T) {
				tell(t, nil, func(t *testing.T, s *story) {
					last := s.sendBlock()[jobsInBlock-1]
					inject(s.first)
					if reader == "lookup" {
						status, err := s.FindJob(s.ctx, client.JobRef{ID: last.ID})
						if err != nil || status.State != client.MessageQueued || status.Offset != last.Offset {
							t.Fatalf("the lookup gives %+v, %v", status, err)
						}
					}
					s.wantJobs(jobsInBlock)
					s.first.wantValidLog()
				})
			})
		}
	}
}
