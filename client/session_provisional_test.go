package client

import (
	"testing"

	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/protocol"
)

func TestARegistrationIsProvisionalOnlyFromVersion3(t *testing.T) {
	for version, want := range map[uint8]bool{2: false, 3: true} {
		bubble(t, func(t *testing.T, b *fakeBroker) {
			b.hello.Version = version
			c, err := Dial(t.Context(), "broker:1", Options{Dialer: b.dial})
			ok(t, err)
			defer c.Close()
			wait := going(func() error {
				_, err := clienthook.Of(c).RegisterProvisional(t.Context(), "look", RegisterOptions{})
				return err
			})
			var got protocol.RegisterRequest
			p := b.accept()
			p.refuse(p.expect(protocol.OpRegister, &got), protocol.GroupNotFound, "")
			wantErr(t, wait(), ErrGroupNotFound)
			if got.Provisional != want {
				t.Errorf("in version %d, the request is %+v", version, got)
			}
		})
	}
}
