package replica

import (
	"slices"
	"testing"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
)

func TestAnsweredSequencesAreForgottenByEveryLeader(t *testing.T) {
	tell(t, nil, func(t *testing.T, s *story) {
		s.wantEqualNodes()
		s.leadWith(s.nodes[0])
		producer := s.Producer(client.ProducerOptions{})
		sendAndCount := func() (remembered uint64) {
			for range 3 {
				_, err := producer.SendBatch(s.ctx, topic, slices.Repeat([]*client.Message{{}}, 100))
				must(t, err)
			}
			stats, err := admin.Stats(s.ctx, s.Client)
			must(t, err)
			return stats[slices.IndexFunc(stats, func(x admin.Stat) bool { return x.Name == "producer_sequences" })].Value
		}
		if n := sendAndCount(); n >= 200 {
			t.Errorf("%d sequences are remembered", n)
		}
		s.wantEqualNodes()
		s.leadWith(s.nodes[1])
		if n := sendAndCount(); n >= 200 {
			t.Errorf("the next leader remembers %d sequences", n)
		}
		s.wantEqualNodes()
	})
}
