package client

import (
	"crypto/rand"
	"errors"
	"slices"
	"testing"

	"github.com/leasemq/leasemq/protocol"
)

func TestReplaceNeedsAKey(t *testing.T) {
	p := &Producer{link: offlineLink()}
	if _, err := p.Encode("t", []*Message{{Replace: true}}); !errors.Is(err, ErrInvalid) {
		t.Errorf("without a key, the error is %v", err)
	}
}

func TestEncodeRefusesABatchThatExceedsAFrame(t *testing.T) {
	p := &Producer{link: offlineLink()}
	message := &Message{Body: make([]byte, 1<<20)}
	rand.Read(message.Body)
	if _, err := p.Encode("t", slices.Repeat([]*Message{message}, protocol.MaxFrameBytes>>20)); !errors.Is(err, ErrTooLarge) {
		t.Errorf("the error is %v", err)
	}
}
