package classic

import (
	"bytes"
	"compress/zlib"
	"errors"
	"hash/maphash"
	"strconv"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/internal/gateway/remoting"
)

// acceptSend accepts a compressed send of the message ID1. extra becomes a field that the gateway does not know.
func acceptSend(t *testing.T, g *Gateway, body, extra string) *queuedSend {
	t.Helper()
	var compressed bytes.Buffer
	writer := zlib.NewWriter(&compressed)
	_, err := writer.Write([]byte(body))
	if err := errors.Join(err, writer.Close()); err != nil {
		t.Fatal(err)
	}
	fields := remoting.Fields{
		{"queueId", "0"}, {"sysFlag", strconv.Itoa(remoting.Compressed)}, {"flag", "0"}, {"bornTimestamp", "0"},
		{"properties", string(remoting.AppendProperties(nil, map[string]string{propertyID: "ID1"}))}, {"unknown", extra},
	}
	r := &request{
		Frame: &remoting.Frame{Code: remoting.Send, Fields: fields, Body: compressed.Bytes()},
		conn:  &conn{g: g, reading: t.Context()},
	}
	s, err := r.accept("orders")
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func newSendingGateway() *Gateway {
	return &Gateway{sends: sendLog{seed: maphash.MakeSeed(), unconfirmed: map[sendKey]*sendAttempt{}}}
}

func TestQueuedSendCountsItsWholeHeaderAndItsDecompressedBody(t *testing.T) {
	body, extra := strings.Repeat("b", 100_000), strings.Repeat("x", 30_000)
	if got, least := acceptSend(t, newSendingGateway(), body, extra).size, int64(len(body)+len(extra)); got < least {
		t.Errorf("the send counts %d bytes, want at least %d", got, least)
	}
}

func TestSendThatNeverReachedTheBrokerIsForgottenUnlessItIsARetry(t *testing.T) {
	g := newSendingGateway()
	g.sends.forget(acceptSend(t, g, "job", "").attempt)
	if n := len(g.sends.unconfirmed); n != 0 {
		t.Fatalf("%d sends are remembered, want none", n)
	}

	first := acceptSend(t, g, "job", "").attempt
	g.sends.finish(first, func(bool) (confirmed bool) { return false })
	g.sends.forget(acceptSend(t, g, "job", "").attempt)
	if third := acceptSend(t, g, "job", "").attempt; third.nonce != first.nonce {
		t.Error("the third attempt has another unique key than the first, which the broker may have stored")
	}
}
