package main

import (
	"encoding/base64"
	"fmt"
	"io"
	"time"
	"unicode/utf8"

	"github.com/leasemq/leasemq/client"
)

// messageLine is the JSON form of a message's content. A value that is valid UTF-8 is a string, and any other value
// goes into the field that ends in _base64. Package messagefile reads this format.
type messageLine struct {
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

// storedLine is a stored message as "pop" and "peek" print it.
type storedLine struct {
	Topic  string    `json:"topic"`
	Queue  int       `json:"queue"`
	Offset uint64    `json:"offset"`
	ID     string    `json:"id"`
	BornAt time.Time `json:"born_at"`

	Attempt       int    `json:"attempt,omitempty"`
	Token         string `json:"token,omitempty"` // a string, because it may not fit a float64
	Failures      int    `json:"failures,omitempty"`
	Expiries      int    `json:"expiries,omitempty"`
	SessionLosses int    `json:"session_losses,omitempty"`

	messageLine
}

// showMessage returns the JSON form of m with the given body.
func showMessage(m *client.StoredMessage, body []byte) storedLine {
	line := storedLine{Topic: m.Topic, Queue: m.Queue, Offset: m.Offset, ID: m.ID.String(), BornAt: m.BornAt.UTC()}
	line.addAttributes(m)
	line.setBody(body)
	return line
}

func (l *messageLine) setBody(body []byte) {
	if utf8.Valid(body) {
		text := string(body)
		l.Body = &text
	} else {
		l.BodyBase64 = body
	}
}

// shownBody is the maximum number of bytes of a body that a table shows.
const shownBody = 200

// beginningOf formats a body for a table. It truncates a long body and adds its size, and shows only the size of a
// binary body.
func beginningOf(body []byte) string {
	text, rest := string(body[:min(len(body), shownBody)]), len(body) > shownBody
	for rest && len(text) > 0 && !utf8.RuneStart(body[len(text)]) { // do not cut a character in two
		text = text[:len(text)-1]
	}
	switch {
	case !utf8.Valid(body):
		return fmt.Sprintf("(%d bytes of binary data; -o json prints them)", len(body))
	case rest:
		return fmt.Sprintf("%s ... (%d bytes; -o json has all)", escaped(text), len(body))
	}
	return escaped(text)
}

// shownText returns s as its first result if it is valid UTF-8, and otherwise as its second.
func shownText(s string) (string, []byte) {
	if utf8.ValidString(s) {
		return s, nil
	}
	return "", []byte(s)
}

// addAttributes copies the keys, the tag and the properties of m.
func (l *messageLine) addAttributes(m *client.StoredMessage) {
	l.Key, l.KeyBase64 = shownText(m.Key())
	l.Tag, l.TagBase64 = shownText(m.Tag())
	l.OrderKey, l.OrderKeyBase64 = shownText(m.OrderKey())
	l.UniqueKey, l.UniqueKeyBase64 = shownText(m.UniqueKey())
	for _, p := range m.Properties() {
		l.addProperty(p)
	}
}

// showKeys writes a row for each key of a message that is set, and for its tag.
func showKeys(w io.Writer, m *client.StoredMessage) {
	for _, f := range [][2]string{{"key", m.Key()}, {"tag", m.Tag()}, {"order key", m.OrderKey()}, {"unique key", m.UniqueKey()}} {
		if f[1] != "" {
			fmt.Fprintf(w, "%s\t%s\n", f[0], escaped(f[1]))
		}
	}
}

func (l *messageLine) addProperty(p client.Property) {
	if utf8.ValidString(p.Name) && utf8.ValidString(p.Value) {
		if l.Properties == nil {
			l.Properties = make(map[string]string)
		}
		l.Properties[p.Name] = p.Value
		return
	}
	if l.PropertiesBase64 == nil {
		l.PropertiesBase64 = make(map[string][]byte)
	}
	l.PropertiesBase64[base64.StdEncoding.EncodeToString([]byte(p.Name))] = []byte(p.Value)
}

// showDelivery is like showMessage, but adds the lease's token and attempt counters.
func showDelivery(d *client.Delivery, body []byte) storedLine {
	line := showMessage(&d.StoredMessage, body)
	line.Attempt, line.Token = d.Attempt, fmt.Sprint(d.Token)
	line.Failures, line.Expiries, line.SessionLosses = d.Failures, d.Expiries, d.SessionLosses
	return line
}
