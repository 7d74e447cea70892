package protocol

import (
	"encoding/binary"
	"fmt"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/codec"
)

// wireMessage is a message by the table of the document. It is written down here and not by package codec, so that the
// vectors prove the table.
type wireMessage struct {
	compression, flags byte

	tag, key, orderKey, uniqueKey string
	property, value               string // none if property is empty

	deliverAt          uint64 // with flag 1
	producer, sequence uint64 // with flag 2

	body     string
	rawBytes int // 0: as many as body has
}

func (m wireMessage) bytes() []byte {
	raw := m.rawBytes
	if raw == 0 {
		raw = len(m.body)
	}
	var properties []byte
	if m.property != "" {
		properties = binary.LittleEndian.AppendUint16([]byte{byte(len(m.property))}, uint16(len(m.value)))
		properties = append(append(properties, m.property...), m.value...)
	}
	b := []byte{m.compression, m.flags, byte(len(m.tag)), byte(len(m.key)), byte(len(m.orderKey)), byte(len(m.uniqueKey))}
	b = binary.LittleEndian.AppendUint16(b, uint16(len(properties)))
	b = binary.LittleEndian.AppendUint32(b, uint32(len(m.body)))
	b = binary.LittleEndian.AppendUint32(b, uint32(raw))
	if m.flags&1 != 0 {
		b = binary.LittleEndian.AppendUint64(b, m.deliverAt)
	}
	if m.flags&2 != 0 {
		b = binary.LittleEndian.AppendUint64(b, m.producer)
		b = binary.LittleEndian.AppendUint64(b, m.sequence)
	}
	b = append(b, m.tag+m.key+m.orderKey+m.uniqueKey...)
	return append(append(b, properties...), m.body...)
}

// helloZstd and helloS2 are "hello " 20 times, compressed. They are fixed: compressors may write the same differently.
const (
	helloZstd = "\x28\xb5\x2f\xfd\x00\x00\x75\x00\x00\x30\x68\x65\x6c\x6c\x6f\x20\x01\x54\x06\x03\x2a\x2f\x01"
	helloS2   = "\x78\x14\x68\x65\x6c\x6c\x6f\x20\x11\x06\x15\x00\x62"
)

func sendOf(messages ...wireMessage) vector {
	r := &SendRequest{Topic: "orders", Queue: AnyQueue}
	for _, m := range messages {
		r.Messages = append(r.Messages, m.bytes())
	}
	return request("SEND", OpSend, r)
}

// describeMessage writes what the product reads in a message, in the words of the document.
func describeMessage(b *strings.Builder, prefix string, payload []byte) {
	var v codec.View
	stored, _ := codec.CutReplace(payload)
	if err := v.Parse(stored); err != nil {
		panic(err)
	}
	line := func(name string, value any) { fmt.Fprintf(b, "# %s%s = %v\n", prefix, name, value) }
	line("compression", v.Compression)
	line("flags", payload[1])
	if v.Delayed {
		line("deliver at", v.DeliverAt)
	}
	if v.ProducerID != 0 {
		line("producer id", v.ProducerID)
		line("sequence", v.Sequence)
	}
	for _, text := range []struct {
		name  string
		value []byte
	}{{"tag", v.Tag}, {"key", v.Key}, {"order key", v.OrderKey}, {"unique key", v.UniqueKey}} {
		line(text.name, fmt.Sprintf("%q", text.value))
	}
	m := v.Message()
	fmt.Fprintf(b, "# %sproperties: %d\n", prefix, len(m.Properties))
	for i, p := range m.Properties {
		line(fmt.Sprintf("properties[%d] name", i), fmt.Sprintf("%q", p.Name))
		line(fmt.Sprintf("properties[%d] value", i), fmt.Sprintf("%q", p.Value))
	}
	if v.Compression == codec.None {
		line("body", fmt.Sprintf("%q", v.Body))
		return
	}
	line("body", fmt.Sprintf("bytes 0x%x", v.Body))
	raw, err := m.Decompress()
	if err != nil {
		panic(err)
	}
	fmt.Fprintf(b, "# %sbody decompressed is %q\n", prefix, raw)
}

// TestMessagesOfVectors: the broker takes each message of the vectors, compressed bodies too.
func TestMessagesOfVectors(t *testing.T) {
	compressed := 0
	for _, v := range vectors() {
		send, ok := v.body.(*SendRequest)
		if !ok {
			continue
		}
		for i, payload := range send.Messages {
			var view codec.View
			stored, _ := codec.CutReplace(payload)
			if err := view.Parse(stored); err != nil {
				t.Errorf("%s: message %d: %v", v.name, i, err)
				continue
			}
			if err := view.CheckCompressed(); err != nil {
				t.Errorf("%s: message %d: %v", v.name, i, err)
			}
			if view.Compression == codec.None {
				continue
			}
			compressed++
			m := view.Message()
			if raw, err := m.Decompress(); err != nil || string(raw) != strings.Repeat("hello ", 20) {
				t.Errorf("%s: message %d decompresses to %q, %v", v.name, i, raw, err)
			}
		}
	}
	if compressed < 3 {
		t.Errorf("only %d messages are compressed", compressed)
	}
}
