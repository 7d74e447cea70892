package remoting

import (
	"bytes"
	"compress/zlib"
	"encoding/json"
	"errors"
	"io"
	"maps"
	"reflect"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/klauspost/compress/zstd"
	"github.com/pierrec/lz4/v4"
)

const (
	jsonHeader = `{"code":310,"extFields":{"b":"orders","e":3,"i":"A\u00011\u0002"},"flag":2,"language":"JAVA",` +
		`"opaque":-5,"serializeTypeCurrentRPC":"JSON","version":355}`
	binaryHeader = "\x01\x36\x09\x01\x63\xff\xff\xff\xfb\x00\x00\x00\x02\x00\x00\x00\x00\x00\x00\x00\x20" +
		"\x00\x01b\x00\x00\x00\x06orders\x00\x01e\x00\x00\x00\x013\x00\x01i\x00\x00\x00\x04A\x011\x02"
)

func frameOf(form byte, header string) []byte {
	return appendSized(append(appendNumber(nil, 4, 4+len(header)), form), 3, header)
}

func TestBothFormsOfHeaderAreDecoded(t *testing.T) {
	for form, header := range map[byte]string{formJSON: jsonHeader, formBinary: binaryHeader} {
		want := &Frame{
			Code: SendShort, ID: -5, Version: 355, OneWay: true, Binary: form == formBinary, FromGo: form == formBinary,
			Fields: Fields{{"b", "orders"}, {"e", "3"}, {"i", "A\x011\x02"}},
		}
		if got, _, err := ReadHeader(bytes.NewReader(frameOf(form, header))); !reflect.DeepEqual(got, want) {
			t.Errorf("got %+v and %v, want %+v", got, err, want)
		}
		for n := range len(header) {
			if _, _, err := ReadHeader(bytes.NewReader(frameOf(form, header[:n]))); !errors.Is(err, ErrMalformed) {
				t.Errorf("the header %q gives the error %v", header[:n], err)
			}
		}
	}
}

func TestRepeatedFieldCountsOnce(t *testing.T) {
	sent := Frame{Binary: true, Fields: Fields{{"b", "old"}, {"Signature", "s"}, {"a", "1"}, {"b", "2"}}}
	got, _, err := ReadHeader(bytes.NewReader(sent.Append(nil)))
	if err != nil || got.Fields.Get("b") != "2" || string(got.Fields.Signed()) != "12" {
		t.Errorf("got %+v and %v", got, err)
	}
}

func TestLengthsAreCheckedBeforeTheHeaderIsRead(t *testing.T) {
	for _, prefix := range []string{
		"\xff\xff\xff\xff\x00\x00\x00\x02", "\x00\xff\xff\xff\x00\xf0\x00\x00", "\x00\x00\x00\x05\x00\x00\x00\x02",
		"\x00\x00\x00\x06\x02\x00\x00\x02",
	} {
		if _, _, err := ReadHeader(strings.NewReader(prefix)); !errors.Is(err, ErrMalformed) {
			t.Errorf("%q gives the error %v", prefix, err)
		}
	}
}

// compressions returns body in each compressed form, by system flag.
func compressions(body []byte) map[int64][]byte {
	var byZlib, byLZ4, byZstd bytes.Buffer
	zstdWriter, _ := zstd.NewWriter(&byZstd)
	for _, w := range []io.WriteCloser{zlib.NewWriter(&byZlib), lz4.NewWriter(&byLZ4), zstdWriter} {
		w.Write(body)
		w.Close()
	}
	return map[int64][]byte{
		Compressed: byZlib.Bytes(), Compressed | Zlib: byZlib.Bytes(),
		Compressed | LZ4: byLZ4.Bytes(), Compressed | Zstd: byZstd.Bytes(),
	}
}

func TestDecompressionStopsAtTheLimit(t *testing.T) {
	body := bytes.Repeat([]byte("text"), 10_000)
	for flag, compressed := range compressions(body) {
		if got, err := Decompress(compressed, flag, len(body)); !bytes.Equal(got, body) {
			t.Errorf("flag %#x: got %d bytes and %v", flag, len(got), err)
		}
		if _, err := Decompress(compressed, flag, len(body)-1); err == nil {
			t.Errorf("flag %#x: a body above the limit is accepted", flag)
		}
		if _, err := Decompress(compressed[:len(compressed)/2], flag, len(body)); err == nil {
			t.Errorf("flag %#x: half a body is accepted", flag)
		}
	}
}

func FuzzReadHeader(f *testing.F) {
	f.Add(frameOf(formJSON, jsonHeader))
	f.Add(frameOf(formBinary, binaryHeader))
	f.Fuzz(func(t *testing.T, input []byte) {
		frame, bodyBytes, err := ReadHeader(bytes.NewReader(input))
		if bodyBytes < 0 || bodyBytes > MaxFrameBytes {
			t.Fatalf("the body has %d bytes", bodyBytes)
		}
		if err != nil || len(input) > MaxHeaderBytes/8 || !frame.Binary && !utf8.Valid(input[8:]) {
			return
		}
		encoded := frame.Append(nil)
		again, _, err := ReadHeader(bytes.NewReader(encoded))
		if !reflect.DeepEqual(again, frame) || !frame.Binary && !json.Valid(encoded[8:]) {
			t.Errorf("%+v is written as %q, and read as %+v, %v", frame, encoded, again, err)
		}
	})
}

func FuzzParseBatch(f *testing.F) {
	f.Add(appendSized(appendSized(make([]byte, 16), 4, "body"), 2, "A\x011\x02"))
	f.Fuzz(func(t *testing.T, input []byte) {
		const fixedBytes = 22
		messages, err := ParseBatch(input)
		size := 0
		for _, m := range messages {
			size += fixedBytes + len(m.Body) + len(m.Properties)
		}
		if err == nil && size != len(input) {
			t.Errorf("the messages cover %d of %d bytes", size, len(input))
		}
	})
}

func FuzzParseProperties(f *testing.F) {
	f.Add("A\x011\x02B\x01\x02\x01C\x02D\x012\x013")
	f.Fuzz(func(t *testing.T, text string) {
		properties, _ := ParseProperties(text)
		again, err := ParseProperties(string(AppendProperties(nil, properties)))
		maps.DeleteFunc(properties, func(_, value string) bool { return !CanCarry(value) })
		if err != nil || !maps.Equal(again, properties) {
			t.Errorf("%q is read back as %q, %v", properties, again, err)
		}
	})
}

func FuzzDecompress(f *testing.F) {
	const limit = 1000
	for flag, compressed := range compressions(make([]byte, limit)) {
		f.Add(compressed, flag)
	}
	f.Fuzz(func(t *testing.T, input []byte, flag int64) {
		if body, _ := Decompress(input, flag|Compressed, limit); len(body) > limit {
			t.Errorf("got %d bytes", len(body))
		}
	})
}
