package main

import (
	"bytes"
	"encoding/json"
	"testing"
)

// TestJSONDoesNotSteerTerminals: control characters are escaped, also those that JSON lets stand, and no text changes.
func TestJSONDoesNotSteerTerminals(t *testing.T) {
	t.Parallel()
	const text = "a\x1b[2J \u009b2J \u0080\u009f é\u00a0<b> 世"
	var out bytes.Buffer
	if err := jsonTo(&out, []string{text}); err != nil {
		t.Fatal(err)
	}
	if want := `["a\u001b[2J \u009b2J \u0080\u009f é` + "\u00a0" + `<b> 世"]` + "\n"; out.String() != want {
		t.Errorf("%q, not %q", out.String(), want)
	}
	var got []string
	if err := json.Unmarshal(out.Bytes(), &got); err != nil || got[0] != text {
		t.Errorf("it is read as %q, %v", got, err)
	}
}
