package inspect

import (
	"bytes"
	"encoding/json"
	"unicode/utf8"
)

// MarshalJSON encodes the line. A key or tag that is not valid UTF-8 goes into a separate field in base64, because as
// JSON strings two different values could look the same.
func (l *Line) MarshalJSON() ([]byte, error) {
	type line Line
	shown := struct {
		line
		UniqueKeyBase64 []byte `json:"unique_key_base64,omitempty"`
		KeyBase64       []byte `json:"key_base64,omitempty"`
		TagBase64       []byte `json:"tag_base64,omitempty"`
		OrderKeyBase64  []byte `json:"order_key_base64,omitempty"`
	}{line: line(*l)}
	for _, f := range []struct {
		text  *string
		bytes *[]byte
	}{
		{&shown.UniqueKey, &shown.UniqueKeyBase64}, {&shown.Key, &shown.KeyBase64},
		{&shown.Tag, &shown.TagBase64}, {&shown.OrderKey, &shown.OrderKeyBase64},
	} {
		if !utf8.ValidString(*f.text) {
			*f.bytes, *f.text = []byte(*f.text), ""
		}
	}
	var b bytes.Buffer
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false) // the caller's encoder decides whether to escape
	err := e.Encode(&shown)
	return b.Bytes(), err
}
