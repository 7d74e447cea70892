package work

import (
	"bytes"
	"slices"
	"strings"
	"testing"
	"unicode/utf8"
)

func TestALargeBodyIsWrittenAsIfItsLineHadBeenEncodedWhole(t *testing.T) {
	var o outbox
	var want []byte
	var offsets, wantOffsets [6]int64
	for i, body := range []string{
		"small",
		strings.Repeat("\x00", 2*bodyPartBytes),
		"x" + strings.Repeat("😀", bodyPartBytes/2), // a part would end within a character
		strings.Repeat("\u0085\u2028<\"\\\n", bodyPartBytes/4),
		"",
		strings.Repeat("\xff", 2*bodyPartBytes+1),
	} {
		fields := jobLine{Type: "job", Job: uint64(i), Tag: "tag"}
		large := &largeBody{read: func() ([]byte, error) { return []byte(body), nil }, isText: utf8.ValidString(body)}
		if len(body) <= bodyPartBytes {
			fields.Body, large = body, nil
		}
		o.addJob(encodeLine(fields), large, &offsets[i])
		fields.Body, fields.BodyBase64 = textOrBytes([]byte(body))
		wantOffsets[i], want = int64(len(want)), append(want, encodeLine(fields)...)
	}
	if len(o.text) > bodyPartBytes {
		t.Errorf("the outbox holds %d encoded bytes", len(o.text))
	}
	var got bytes.Buffer
	counter := lineCounter{to: &got}
	o.writeTo(&counter)
	o.writeTo(&counter) // it is empty now
	if !bytes.Equal(got.Bytes(), want) {
		t.Errorf("the %d written bytes differ from the %d expected ones", got.Len(), len(want))
	}
	if offsets != wantOffsets {
		t.Errorf("the lines are at %v, want %v", offsets, wantOffsets)
	}
	if lastLine := slices.Max(wantOffsets[:]); int(counter.written) != len(want) || counter.lastLine != lastLine {
		t.Errorf("counted %d bytes with the last line at %d, want %d and %d", counter.written, counter.lastLine, len(want), lastLine)
	}
}
