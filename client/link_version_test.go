package client

import (
	"math/bits"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

const upgradeAdvice = "upgrade the broker"

func TestDialRefusesABrokerThatLacksARequiredFeature(t *testing.T) {
	const situational = protocol.FeatureLogin | protocol.FeatureCluster | protocol.FeatureRelayed | protocol.FeatureWills
	for rest := protocol.Features; rest != 0; rest &= rest - 1 {
		bit := bits.TrailingZeros64(rest)
		bubble(t, func(t *testing.T, b *fakeBroker) {
			b.hello.Features = protocol.Features &^ (1 << bit)
			c, err := Dial(t.Context(), "broker:1", Options{Dialer: b.dial, DialFor: time.Hour})
			if err == nil {
				defer c.Close()
			}
			if situational&(1<<bit) != 0 {
				ok(t, err)
				return
			}
			wantErr(t, err, ErrUnsupported)
			if err == nil || !strings.Contains(err.Error(), upgradeAdvice) || len(b.dials) != 1 {
				t.Errorf("without bit %d, %d attempts have ended with: %v", bit, len(b.dials), err)
			}
		})
	}
}

func TestAClientReportsAnOldBrokerAfterAReconnectAndOutlastsIt(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		var l logged
		c, p := b.client(Options{Logger: l.logger()})
		b.set(func() { b.hello.Version = oldestVersion - 1 })
		p.close()
		<-b.accept().gone

		_, err := c.Producer(ProducerOptions{RetryFor: 5 * time.Second}).Send(t.Context(), &Message{Topic: "t"})
		wantErr(t, err, ErrNotConnected)
		if !strings.Contains(err.Error(), upgradeAdvice) {
			t.Errorf("the send has ended with: %v", err)
		}
		if lines := l.of("the broker is too old; trying again"); len(lines) != 1 {
			t.Errorf("the log has %v", l.lines)
		}

		synctest.Wait()
		for len(b.peers) > 0 {
			b.accept().quiet()
		}
		b.set(func() { b.hello.Version = oldestVersion })
		wait := going(func() error { return c.deleteTopic(t.Context(), "t") })
		p = b.accept()
		p.answer(p.expect(protocol.OpDeleteTopic, nil), protocol.OK, nil)
		ok(t, wait())
	})
}

func TestARefusalKeepsItsDetailsIfExtraBytesFollow(t *testing.T) {
	body := (&protocol.ErrorBody{Message: "too many topics", Detail: 7}).Append(nil)
	got := statusError(protocol.Header{Opcode: protocol.OpCreateTopic, Status: protocol.LimitExceeded}, append(body, 1, 2, 3))
	if got.Message != "too many topics" || got.Detail != 7 {
		t.Errorf("the refusal is %+v", *got)
	}
}

func TestDialRefusesABrokerBefore012AtOnce(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		b.hello.Version, b.hello.Features = 1, protocol.Features
		c, err := Dial(t.Context(), "broker:1", Options{Dialer: b.dial, DialFor: time.Hour})
		if err == nil {
			defer c.Close()
		}
		wantErr(t, err, ErrUnsupported)
		if err == nil || !strings.Contains(err.Error(), "0.12 or later: "+upgradeAdvice) || len(b.dials) != 1 {
			t.Errorf("%d attempts have ended with: %v", len(b.dials), err)
		}
	})
}
