package client

import (
	"errors"
	"testing"
)

func TestReplaceNeedsAKey(t *testing.T) {
	p := &Producer{link: offlineLink()}
	if _, err := p.Encode("t", []*Message{{Replace: true}}); !errors.Is(err, ErrInvalid) {
		t.Errorf("without a key, the error is %v", err)
	}
}
