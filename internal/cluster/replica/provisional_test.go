package replica

import (
	"testing"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

func TestAClusterOfAnOlderFormatCreatesAnOrdinaryGroupInsteadOfAProvisionalOne(t *testing.T) {
	t.Parallel()
	tell(t, inUpgrade, func(t *testing.T, s *story) {
		s.wantFormat(15)
		_, err := clienthook.Of(s.Client).RegisterProvisional(s.ctx, "look", client.RegisterOptions{Create: true})
		must(t, err)
		shown, err := plumbing.ShowGroup(s.ctx, s.Client, "look")
		must(t, err)
		sources, err := plumbing.GroupSources(s.ctx, s.Client, "look")
		must(t, err)
		if source := sources[protocol.HoldRule.Number]; shown.Rules.HoldMs != protocol.HoldForever || source != protocol.SourceDefault {
			t.Errorf("the hold is %d ms, from the source %v", shown.Rules.HoldMs, source)
		}
	})
}
