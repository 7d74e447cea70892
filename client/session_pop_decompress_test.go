package client

import (
	"bytes"
	"testing"

	"github.com/leasemq/leasemq/codec"
)

func TestNoDeliveryRefersToARecycledAnswer(t *testing.T) {
	const invalid, damaged = 4, 5
	messages := []codec.Message{
		{Tag: "small", Body: bytes.Repeat([]byte("a"), maxSmallBytes)},
		{Tag: "large", Body: bytes.Repeat([]byte("b"), maxSmallBytes+1)},
		{Tag: "zstd", Body: bytes.Repeat([]byte("c"), 1000)},
		{Tag: "plain", Body: []byte("d")},
		invalid: {Tag: "invalid", Compression: codec.S2, RawBytes: 100, Body: []byte{100, 0xff}},
		damaged: {Body: []byte("e")},
		{Tag: "last", Body: bytes.Repeat([]byte("f"), 600)},
	}
	var records [][]byte
	for i, m := range messages {
		switch m.Tag {
		case "small", "large", "last":
			ok(t, m.Compress(codec.S2))
		case "zstd":
			ok(t, m.Compress(codec.Zstd))
		}
		records = append(records, messageRecord(t, uint64(i), m))
	}
	records[damaged][len(records[damaged])-1]++
	answer := popAnswer(records...)
	for i := range answer.Rows {
		answer.Rows[i].Checkpoint = []byte(messages[i].Tag)
	}
	frame := answer.Append(nil)
	b, err := newBatch(new(Session), "t", frame, popTimes{})
	ok(t, err)
	clear(frame) // as a later answer would

	for i, d := range b.Deliveries {
		want := messages[i]
		if d.Tag() != want.Tag || string(d.Checkpoint) != want.Tag || !bytes.Equal(d.Receipt, answer.Rows[i].Receipt) {
			t.Errorf("message %d has the tag %q, the checkpoint %q and the receipt %x", i, d.Tag(), d.Checkpoint, d.Receipt)
		}
		if (d.Err() != nil) != (i == damaged) {
			t.Errorf("message %d has the error %v", i, d.Err())
		}
		switch got, err := d.Body(); {
		case i == invalid || i == damaged:
			if err == nil {
				t.Errorf("body %d has no error", i)
			}
		case err != nil || !bytes.Equal(got, want.Body) || cap(got) != len(got):
			t.Errorf("body %d has %d bytes in %d, want %d: %v", i, len(got), cap(got), len(want.Body), err)
		}
	}
}
