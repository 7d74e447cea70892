package replica

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/codec"
)

func TestMaxRunningIsRefusedUntilAllNodesAreUpgraded(t *testing.T) {
	t.Parallel()
	tell(t, inUpgrade, func(t *testing.T, s *story) {
		s.leadWith(s.nodes[0])
		limit := client.GroupOptions{MaxRunning: 3}
		must(t, s.CreateGroupWith(s.ctx, "render", client.GroupOptions{}))
		worker := s.Consumer("render", "images", client.ConsumerOptions{Create: true, MaxRunning: 3})
		for who, err := range map[string]error{
			"an operator": s.UpdateGroupWith(s.ctx, "render", limit),
			"a worker":    worker.Run(s.ctx, func(context.Context, *client.Delivery) error { return nil }),
		} {
			if refusal, _ := errors.AsType[*client.StatusError](err); refusal == nil || refusal.Status != client.StatusUnsupported {
				t.Errorf("the rule of %s in the old format: %v", who, err)
			}
		}
		s.wantFormat(previousFormat)

		s.net.pretendOld()
		s.leadWith(s.nodes[1])
		s.eventually("the format rises", time.Minute, func() bool { return s.nodes[1].format() == codec.NewestFormat })
		must(t, s.UpdateGroupWith(s.ctx, "render", limit))
	})
}
