package client

import (
	"testing"

	"github.com/leasemq/leasemq/protocol"
)

// After a password reset, the broker may refuse a call just before it closes the connection. The password that the
// client has by then may be right.
func TestGoodbyeDuringALoginIsNoRefusedLogin(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		c, p := b.client(Options{
			Login:          LoginAs("shop", "new password"),
			OnLoginRefused: func(err error) { t.Errorf("the log-in counts as refused: %v", err) },
		})
		wait := going(func() error { _, err := c.stats(t.Context()); return err })
		p.refuse(p.expect(protocol.OpStats, nil), protocol.LoginRequired, "log in again")
		p.expect(protocol.OpLogin, nil)
		p.push(protocol.OpGoodbye, protocol.LoginRequired, &protocol.ErrorBody{Message: "the password was reset"})
		p = b.accept()
		p.answer(p.expect(protocol.OpStats, nil), protocol.OK, &protocol.StatsAnswer{})
		ok(t, wait())
	})
}
