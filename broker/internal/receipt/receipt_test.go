package receipt

import (
	"bytes"
	"encoding/hex"
	"slices"
	"testing"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

var (
	key   = NewKey([lease.KeyBytes]byte{1, 2, 3})
	first = lease.Receipt{
		Topic: 1, Group: 2, Sub: 3, Queue: 4, Session: 5, Offset: 6<<32 | 7, ID: codec.NewMessageID(8, 9), Token: 10, GrantMs: 11,
	}
)

// signRun returns the whole receipts of first and of the message after it.
func signRun() (a, b []byte, second lease.Receipt) {
	second = first
	second.Offset, second.ID = first.Offset+1, codec.NewMessageID(12, 13)
	var stem Stem
	a, tail := make([]byte, protocol.ReceiptBytes), make([]byte, protocol.ReceiptTailBytes)
	key.PutFirst(&stem, a, &first)
	stem.PutTail(tail, second.Offset, &second.ID)
	return a, protocol.AppendReceipt(nil, a, tail), second
}

// A receipt must stay valid through an upgrade of the broker.
func TestTheEncodingNeverChanges(t *testing.T) {
	const want = "01000000020000000300000004000200050000000000000000000000060000000a000000000000000b00000000000000" +
		"080000000700000009000000000000008d3565aafced1f9c9f69379f763b4a3d"
	if a, _, _ := signRun(); hex.EncodeToString(a) != want {
		t.Errorf("got %x", a)
	}
}

func TestTheSignatureOfAMemberCoversEveryBit(t *testing.T) {
	_, signed, want := signRun()
	var got lease.Receipt
	if !key.Parse(signed, &got) || got != want {
		t.Fatalf("got %+v, want %+v", got, want)
	}
	for bit := range 8 * len(signed) {
		changed := slices.Clone(signed)
		changed[bit/8] ^= 1 << (bit % 8)
		if key.Parse(changed, &got) {
			t.Errorf("bit %d is not signed", bit)
		}
	}
	if other := NewKey([lease.KeyBytes]byte{4}); other.Parse(signed, &got) {
		t.Error("another broker accepts the receipt")
	}
}

func TestARunEndsWhereTheOffsetOutgrowsTheTail(t *testing.T) {
	if !ShareStem(0, 1<<32-1) || ShareStem(1<<32-1, 1<<32) {
		t.Error("a stem must cover exactly the offsets with equal high bits")
	}
}

// FuzzParseNext checks that only what was signed is accepted, whatever entry precedes it.
func FuzzParseNext(f *testing.F) {
	a, b, second := signRun()
	single := key.Append(nil, &first)
	signed := map[string]lease.Receipt{string(a): first, string(b): second, string(single): first}
	f.Add(a, b[protocol.ReceiptStemBytes:])
	f.Add(single, b[protocol.ReceiptStemBytes:])
	f.Add(b, single)
	f.Fuzz(func(t *testing.T, before, entry []byte) {
		var stem Stem
		var got lease.Receipt
		key.ParseNext(&stem, before, &got)
		ok := key.ParseNext(&stem, entry, &got)
		if len(entry) == protocol.ReceiptTailBytes && len(before) == len(a) && bytes.HasPrefix(before, a[:protocol.ReceiptStemBytes]) {
			entry = protocol.AppendReceipt(nil, before, entry)
		}
		if want, isSigned := signed[string(entry)]; ok != isSigned || ok && got != want {
			t.Errorf("accepted %t as %+v, want %t and %+v", ok, got, isSigned, want)
		}
	})
}
