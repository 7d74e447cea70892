package httpapi

import (
	"encoding/json"
	"strings"
	"testing"
)

func TestEncodedJSONIsOneLineForPython(t *testing.T) {
	const lineBreaks = "\n\v\f\r\x1c\x1d\x1e\u0085\u2028\u2029" // those of str.splitlines
	const text = `Å\` + "\u0085" + lineBreaks                   // Å also ends in the byte 0x85
	line := encode(outputEvent{Text: text})
	if strings.ContainsAny(string(line[:len(line)-1]), lineBreaks) {
		t.Errorf("%q has a line break", line)
	}
	var event outputEvent
	if must(t, json.Unmarshal(line, &event)); event.Text != text {
		t.Errorf("got %q, want %q", event.Text, text)
	}
}
