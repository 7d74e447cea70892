package client

import (
	"bytes"
	"fmt"
	"testing"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// blockRecord returns a BLOCK record whose members have the offsets from 10 on, and the ranges of their rows.
func blockRecord(t testing.TB, members int, isDecodable bool) (record []byte, rows []protocol.RecordRange) {
	var packer codec.Packer
	for i := range members {
		packer.Add(&codec.View{Tag: fmt.Append(nil, "tag ", i), Body: memberBody(i)})
		rows = append(rows, protocol.RecordRange{Offset: uint32(codec.MemberRowAt(i)), Length: codec.MemberRowBytes})
	}
	bodies := packer.Bodies()
	if err := bodies.Compress(codec.S2); err != nil {
		t.Fatal(err)
	}
	if !isDecodable {
		bodies = packer.UndecodableBodies()
	}
	const payloadAt = codec.HeaderBytes + codec.MessageAssignedBytes
	record = packer.Append(make([]byte, payloadAt), &bodies)
	first := codec.MessagePlace{Topic: 1, Queue: 5, Offset: 10, ID: codec.NewMessageID(7, 4096+uint64(codec.MemberRowAt(0)))}
	first.Put(record[codec.HeaderBytes:])
	codec.Seal(record, &codec.Header{Type: codec.TypeBlock, Epoch: 7, Position: 4096, WallMs: 1_700_000_000_123},
		codec.MessageAssignedBytes, codec.Checksum(0, record[payloadAt:]))
	return record, rows
}

func memberBody(i int) []byte { return fmt.Appendf(nil, "%0200d", i) }

func readRows(records []byte, rows []protocol.RecordRange) []StoredMessage {
	a := openRecords(protocol.OpPull, "t", records)
	defer a.close()
	messages := make([]StoredMessage, len(rows))
	for i, row := range rows {
		a.read(&messages[i], row)
	}
	a.expandMembers()
	return messages
}

func TestMembersOfABlockAreOrdinaryMessages(t *testing.T) {
	record, rows := blockRecord(t, 3, true)
	messages := readRows(record, rows)
	clear(record)
	for i := range messages {
		m := &messages[i]
		body, err := m.Body()
		wantID := MessageID(codec.NewMessageID(7, 4096+uint64(codec.MemberRowAt(i))))
		if err != nil || !bytes.Equal(body, memberBody(i)) || cap(body) != len(body) || m.Tag() != fmt.Sprint("tag ", i) ||
			m.ID != wantID || m.Queue != 5 || m.Offset != uint64(10+i) || m.BornAt.UnixMilli() != 1_700_000_000_123 {
			t.Errorf("member %d is %v with the tag %q and the body %q: %v", i, m, m.Tag(), body, err)
		}
	}
}

func TestBadBlockCostsOnlyItsOwnMembers(t *testing.T) {
	for _, isDamaged := range []bool{false, true} {
		records, rows := blockRecord(t, 2, isDamaged)
		if isDamaged {
			records[len(records)-1] ^= 1
		}
		single := messageRecord(t, 12, codec.Message{Body: []byte("intact")})
		rows = append(rows, protocol.RecordRange{Offset: uint32(len(records)), Length: uint32(len(single))})
		messages := readRows(append(records, single...), rows)
		for i := range 2 {
			if body, err := messages[i].Body(); err == nil || (messages[i].Err() != nil) != isDamaged {
				t.Errorf("damaged %v: member %d has the body %q and the error %v", isDamaged, i, body, messages[i].Err())
			}
		}
		if body, err := messages[2].Body(); err != nil || string(body) != "intact" {
			t.Errorf("damaged %v: the single message has the body %q: %v", isDamaged, body, err)
		}
	}
}

func TestRangeThatIsNoRowOfABlockIsUnreadable(t *testing.T) {
	record, rows := blockRecord(t, 2, true)
	for offset := range uint32(len(record) - codec.MemberRowBytes + 1) {
		isRow := offset == rows[0].Offset || offset == rows[1].Offset
		m := &readRows(record, []protocol.RecordRange{{Offset: offset, Length: codec.MemberRowBytes}})[0]
		if (m.Err() == nil) != isRow {
			t.Errorf("offset %d: %v", offset, m.Err())
		}
	}
}

func TestPopAsksOnlyABrokerThatHasBlocksForThem(t *testing.T) {
	for _, prefetch := range []uint16{0, 3} {
		old := protocol.PopRequest{Topic: "t", Max: 4, Prefetch: prefetch}
		asking := old
		asking.Blocks = true
		body := asking.Append(nil)
		if !bytes.Equal(body[:len(body)-asking.BlocksBytes()], old.Append(nil)) {
			t.Errorf("with the prefetch %d, an older broker gets another body than before", prefetch)
		}
	}
}
