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

func TestDialRefusesABrokerThatLacksAFeatureOf011(t *testing.T) {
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
		b.set(func() { b.hello.Features &^= protocol.FeatureLeaving })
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
		b.set(func() { b.hello.Features |= protocol.FeatureLeaving })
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

func TestABrokerOfVersion1GetsAKeyRatePerSecondWithoutItsPeriod(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		b.hello.Version = 1
		c, p := b.client(Options{})
		update := func(per time.Duration) error {
			return c.UpdateGroupWith(t.Context(), "g", GroupOptions{MaxKeyRate: 5, KeyRatePer: per})
		}
		wait := going(func() error { return update(time.Second) })
		var got protocol.GroupRequest
		p.answer(p.expect(protocol.OpUpdateGroup, &got), protocol.OK, nil)
		ok(t, wait())
		if want := (protocol.GroupRules{MaxKeyRate: 5}); got.Rules != want {
			t.Errorf("the broker has got %+v, want %+v", got.Rules, want)
		}

		err := update(time.Minute)
		wantErr(t, err, ErrUnsupported)
		if err == nil || !strings.Contains(err.Error(), upgradeAdvice) {
			t.Errorf("a rate per minute has ended with: %v", err)
		}
		p.quiet()
	})
}
