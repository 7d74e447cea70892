// Package messagejson defines the JSON forms of messages and jobs that the commands print and the HTTP API returns.
// Programs depend on these fields, so they may only be added. internal/web/httpapi/openapi.yaml describes them.
package messagejson

import (
	"encoding/base64"
	"unicode/utf8"

	"github.com/leasemq/leasemq/client"
)

// Content is the content of a message. A value that is valid UTF-8 is a string, and any other value goes into the field
// that ends in _base64. Package messagefile reads this format.
type Content struct {
	Key              string            `json:"key,omitempty"`
	KeyBase64        []byte            `json:"key_base64,omitempty"`
	Tag              string            `json:"tag,omitempty"`
	TagBase64        []byte            `json:"tag_base64,omitempty"`
	OrderKey         string            `json:"order_key,omitempty"`
	OrderKeyBase64   []byte            `json:"order_key_base64,omitempty"`
	UniqueKey        string            `json:"unique_key,omitempty"`
	UniqueKeyBase64  []byte            `json:"unique_key_base64,omitempty"`
	Properties       map[string]string `json:"properties,omitempty"`
	PropertiesBase64 map[string][]byte `json:"properties_base64,omitempty"` // the names are in base64 too
	Body             *string           `json:"body,omitempty"`
	BodyBase64       []byte            `json:"body_base64,omitempty"`
}

// SetBody sets Body or BodyBase64.
func (c *Content) SetBody(body []byte) { c.Body, c.BodyBase64 = textOrBinary(body) }

// SetAttributes copies the keys, the tag and the properties of m.
func (c *Content) SetAttributes(m *client.StoredMessage) {
	c.Key, c.KeyBase64 = Text(m.Key())
	c.Tag, c.TagBase64 = Text(m.Tag())
	c.OrderKey, c.OrderKeyBase64 = Text(m.OrderKey())
	c.UniqueKey, c.UniqueKeyBase64 = Text(m.UniqueKey())
	for _, p := range m.Properties() {
		c.AddProperty(p)
	}
}

// AddProperty adds p to Properties or PropertiesBase64.
func (c *Content) AddProperty(p client.Property) {
	if utf8.ValidString(p.Name) && utf8.ValidString(p.Value) {
		if c.Properties == nil {
			c.Properties = make(map[string]string)
		}
		c.Properties[p.Name] = p.Value
		return
	}
	if c.PropertiesBase64 == nil {
		c.PropertiesBase64 = make(map[string][]byte)
	}
	c.PropertiesBase64[base64.StdEncoding.EncodeToString([]byte(p.Name))] = []byte(p.Value)
}

// Text returns s as its first result if it is valid UTF-8, and otherwise as its second.
func Text(s string) (string, []byte) {
	if utf8.ValidString(s) {
		return s, nil
	}
	return "", []byte(s)
}

// textOrBinary is like Text, for a field in which an empty value differs from a missing one.
func textOrBinary(b []byte) (*string, []byte) {
	if utf8.Valid(b) {
		return new(string(b)), nil
	}
	return nil, b
}

// WholeCharacters returns the length of data without an incomplete UTF-8 character at its end. A reader of live output
// holds the rest back, so that text does not turn into base64 at the border between two chunks.
func WholeCharacters(data []byte) int {
	for i := len(data) - 1; i >= max(len(data)-utf8.UTFMax, 0); i-- {
		if utf8.RuneStart(data[i]) {
			if !utf8.FullRune(data[i:]) {
				return i
			}
			break
		}
	}
	return len(data)
}
