package summary

import (
	"bytes"
	"encoding/json/jsontext"
	"strings"

	"github.com/leasemq/leasemq/client"
)

// StepValueText returns the value or the error of a step as people see it, which may be cut like s.Value.
//
// A Python function without a return annotation saves {"$leasemq":SHAPE,"value":VALUE}, so that a replay can restore its
// type. The text is then only the VALUE.
func StepValueText(s *client.Step) string {
	return strings.ToValidUTF8(string(withoutShape(s.Value, len(s.Value) < s.ValueBytes)), "\uFFFD")
}

func withoutShape(saved []byte, isCut bool) []byte {
	rest, ok := bytes.CutPrefix(saved, []byte(`{"$leasemq":`))
	if !ok {
		return saved
	}
	shape, err := jsontext.NewDecoder(bytes.NewReader(rest)).ReadValue()
	if err != nil {
		return saved
	}
	value, ok := bytes.CutPrefix(rest[len(shape):], []byte(`,"value":`))
	if !isCut {
		value = bytes.TrimSuffix(value, []byte("}"))
	}
	if !ok || !isCut && !jsontext.Value(value).IsValid() {
		return saved
	}
	return value
}
