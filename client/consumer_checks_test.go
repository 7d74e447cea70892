package client

import (
	"sync"
	"testing"

	"github.com/leasemq/leasemq/protocol"
)

func TestOrderKeysInAPlainGroupCauseOneWarning(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		c, p := b.client(Options{})
		var l logged
		var background sync.WaitGroup
		checks := ruleChecks{k: c.Consumer("g", "t", ConsumerOptions{}), log: l.logger(), background: &background}
		plain, keyed := new(Delivery), new(Delivery)
		keyed.hasOrderKey = true
		checks.checkOrder(t.Context(), new(Session), []*Delivery{plain})
		p.quiet()
		checks.checkOrder(t.Context(), new(Session), []*Delivery{keyed, keyed})
		p.answer(p.expect(protocol.OpShowGroup, nil), protocol.OK, new(protocol.ShowGroupAnswer))
		background.Wait()
		p.quiet()
		const warning = "the group is not ordered, so messages with the same OrderKey can run out of order"
		if lines := l.of(warning); len(lines) != 1 {
			t.Errorf("the warnings are %v, want one", lines)
		}
	})
}
