package client

import (
	"errors"
	"testing"

	"github.com/leasemq/leasemq/codec"
)

func TestReplaceNeedsAKeyAndANewBroker(t *testing.T) {
	p := &Producer{link: offlineLink()}
	if _, err := p.Encode("t", []*Message{{Replace: true}}); !errors.Is(err, ErrInvalid) {
		t.Errorf("without a key, the error is %v", err)
	}
	p.link.limits.Store(&limits{body: codec.MaxBody})
	if _, err := p.Encode("t", []*Message{{UniqueKey: "k", Replace: true}}); !errors.Is(err, ErrUnsupported) {
		t.Errorf("with an old broker, the error is %v", err)
	}
}
