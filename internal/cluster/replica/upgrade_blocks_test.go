package replica

import (
	"fmt"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/codec"
)

func TestBlocksAreStoredOnlyAfterTheFormatHasRisen(t *testing.T) {
	t.Parallel()
	tell(t, inUpgrade, func(t *testing.T, s *story) {
		const batch = 20
		sent := 0
		send := func() (storedInBlocks uint64) {
			var messages []*client.Message
			for range batch {
				messages = append(messages, &client.Message{Body: fmt.Append(nil, "job ", sent)})
				sent++
			}
			_, err := s.producer.SendBatch(s.ctx, topic, messages)
			must(t, err)
			stats, err := admin.Stats(s.ctx, s.Client)
			must(t, err)
			for _, x := range stats {
				if x.Name == "messages_stored_in_blocks" {
					return x.Value
				}
			}
			t.Fatal("the leader does not count blocks")
			return 0
		}
		leader := s.nodes[0]
		s.leadWith(leader)
		if n := send(); n > 0 || leader.format() >= codec.BlocksFormat {
			t.Fatalf("%d messages were stored in blocks in format %d", n, leader.format())
		}
		s.net.pretendOld()
		s.eventually("the format rises", time.Minute, func() bool { return leader.format() >= codec.BlocksFormat })
		if n := send(); n != batch {
			t.Errorf("%d messages were stored in blocks after the upgrade, want %d", n, batch)
		}

		popped, err := s.register(s.Client).Pop(s.ctx, client.PopOptions{Topic: topic, Max: sent})
		must(t, err)
		if len(popped.Deliveries) != sent {
			t.Fatalf("the group gets %d messages, want %d", len(popped.Deliveries), sent)
		}
		for i, d := range popped.Deliveries {
			if body, err := d.Body(); err != nil || string(body) != fmt.Sprint("job ", i) {
				t.Errorf("message %d has the body %q (%v)", i, body, err)
			}
		}
	})
}
