package messagefile

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/text/nearest"
)

// fields holds what a JSON object or a CSV row may specify of a message. The base64 fields are for bytes that are not
// text.
type fields struct {
	Key              text              `json:"key"`
	KeyBase64        []byte            `json:"key_base64"`
	Tag              text              `json:"tag"`
	TagBase64        []byte            `json:"tag_base64"`
	OrderKey         text              `json:"order_key"`
	OrderKeyBase64   []byte            `json:"order_key_base64"`
	UniqueKey        text              `json:"unique_key"`
	UniqueKeyBase64  []byte            `json:"unique_key_base64"`
	Properties       map[string]text   `json:"properties"`
	PropertiesBase64 map[string][]byte `json:"properties_base64"` // its names are in base64 too
	Body             json.RawMessage   `json:"body"`
	BodyBase64       []byte            `json:"body_base64"`
	cell             *string           // the body in a CSV row

	Delay       text `json:"delay"`
	DeliverAt   text `json:"deliver_at"`
	At          text `json:"at"` // another name for deliver_at
	StartWithin text `json:"start_within"`
	DelayLevel  int  `json:"delay_level"`
	Invisible   text `json:"invisible"`
	Priority    text `json:"priority"`
	Replace     bool `json:"replace"`

	// pop and peek print these fields. They are accepted, so that such output can be sent again.
	Topic         *string         `json:"topic"`
	ID            *string         `json:"id"`
	Queue         json.RawMessage `json:"queue"`
	Offset        json.RawMessage `json:"offset"`
	BornAt        json.RawMessage `json:"born_at"`
	Attempt       json.RawMessage `json:"attempt"`
	Token         json.RawMessage `json:"token"`
	Failures      json.RawMessage `json:"failures"`
	Expiries      json.RawMessage `json:"expiries"`
	SessionLosses json.RawMessage `json:"session_losses"`
}

// names lists the fields that describe a message to send. It omits the alias "at", which is similar to too many
// short names to be suggested.
var names = []string{
	"key", "tag", "order_key", "unique_key", "properties", "body", "delay", "deliver_at", "delay_level", "invisible",
	"priority", "start_within", "replace", "key_base64", "tag_base64", "order_key_base64", "unique_key_base64",
	"properties_base64", "body_base64",
}

// unknown returns the error for an unknown field or column.
func unknown(kind, name string) error {
	guess := "they are " + strings.Join(names[:13], ", ")
	if near, ok := nearest.Of(name, names); ok {
		guess = "did you mean " + near + "?"
	}
	return fmt.Errorf("unknown %s %q: %s", kind, name, guess)
}

// ownObject is the advice for a JSON object that seems to be a body rather than a message.
func (o *Options) ownObject() string {
	return `an object of your own belongs in body, as in {"body":{...}}` +
		o.flagAdvice("; --format lines or --format whole sends it as it is")
}

// text is a JSON string, or the source text of a number or a boolean.
type text string

func (t *text) UnmarshalJSON(b []byte) error {
	switch b[0] {
	case '"':
		if content, ok := literalContent(b); ok {
			*t = text(content)
			return nil
		}
		if err := json.Unmarshal(b, (*string)(t)); err != nil {
			return err
		}
		return checkLossless(string(*t), b)
	case '{', '[':
		return errors.New("an object or array where a text is needed")
	case 'n':
		return nil
	}
	*t = text(b)
	return nil
}

// literalContent returns the content of a valid JSON string if that needs no decoding, as most do.
func literalContent(quoted []byte) (content []byte, ok bool) {
	content = quoted[1 : len(quoted)-1]
	return content, bytes.IndexByte(content, '\\') < 0 && utf8.Valid(content)
}

var errHalfCharacter = errors.New(`half a character: a \ud800 to \udfff without its other half`)

// checkLossless refuses a decoded string that has more U+FFFD than its JSON source. encoding/json silently writes that
// for an unpaired surrogate, which results when a program truncates a text in the middle of a character.
func checkLossless(decoded string, source []byte) error {
	n := strings.Count(decoded, replacement)
	if n == 0 {
		return nil
	}
	source = bytes.ReplaceAll(bytes.ToLower(source), []byte(`\\`), []byte(" ")) // an escaped backslash begins no escape
	if n > bytes.Count(source, []byte(replacement))+bytes.Count(source, []byte(`\ufffd`)) {
		return errHalfCharacter
	}
	return nil
}

// Parse reads a message from a text that must be one JSON object in UTF-8. It ignores the options for files.
func Parse(object []byte, o Options) (*client.Message, error) {
	if !utf8.Valid(object) {
		return nil, errors.New("the text is not UTF-8")
	}
	if !bytes.HasPrefix(bytes.TrimSpace(object), []byte("{")) {
		return nil, errors.New(`a JSON object like {"body":"..."} is needed`)
	}
	m, err := parseObject(object, &o)
	if errors.Is(err, io.ErrUnexpectedEOF) {
		err = errors.New("invalid JSON: the object does not end")
	}
	return m, err
}

// parseObject reads a message from one JSON object.
func parseObject(object []byte, o *Options) (*client.Message, error) {
	var f fields
	decoder := json.NewDecoder(bytes.NewReader(object))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&f); err != nil {
		return nil, withoutGoTerms(err, o)
	}
	if !blank(object[decoder.InputOffset():]) {
		return nil, errors.New(`more than one JSON value on the line: end each with \n or \r\n`)
	}
	for name := range f.Properties {
		if strings.Contains(name, replacement) { // the source of a name is not at hand
			return nil, errHalfCharacter
		}
	}
	return f.message(o)
}

var unknownField = regexp.MustCompile(`^json: unknown field "(.*)"$`)

// withoutGoTerms rewords an error of encoding/json for a user who does not know Go.
func withoutGoTerms(err error, o *Options) error {
	if field := unknownField.FindStringSubmatch(err.Error()); field != nil {
		err := unknown("field", field[1])
		if !strings.Contains(err.Error(), "did you mean") {
			err = fmt.Errorf("%w; %s", err, o.ownObject())
		}
		return err
	}
	if mismatch, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
		if mismatch.Field == "" {
			return fmt.Errorf("a JSON %s where an object like {\"body\":\"...\"} is needed", mismatch.Value)
		}
		hint := ""
		if mismatch.Field == "id" || mismatch.Field == "topic" {
			hint = "; " + o.ownObject()
		}
		return fmt.Errorf("%s can't be a JSON %s%s", mismatch.Field, mismatch.Value, hint)
	}
	if _, ok := errors.AsType[*json.SyntaxError](err); ok {
		if strings.Contains(err.Error(), `'\x00'`) {
			err = fmt.Errorf("%w: %s", err, o.textAdvice())
		}
		return fmt.Errorf("invalid JSON: %w", err)
	}
	return err
}

// message builds the message, and parses its times and durations.
func (f *fields) message(o *Options) (*client.Message, error) {
	if f.Topic != nil && f.ID == nil && *f.Topic != o.Topic {
		return nil, fmt.Errorf("topic is %q, and %s %s: messages go to the latter; take the field out, or send them by themselves",
			*f.Topic, cmp.Or(o.flagAdvice("--topic"), "the destination is"), o.Topic)
	}
	m := &client.Message{DelayLevel: f.DelayLevel, Replace: f.Replace}
	var err error
	if m.Body, err = f.body(); err != nil {
		return nil, err
	}
	for _, x := range []struct {
		name  string
		to    *string
		text  text
		bytes []byte
	}{
		{"key", &m.Key, f.Key, f.KeyBase64}, {"tag", &m.Tag, f.Tag, f.TagBase64},
		{"order_key", &m.OrderKey, f.OrderKey, f.OrderKeyBase64}, {"unique_key", &m.UniqueKey, f.UniqueKey, f.UniqueKeyBase64},
	} {
		if *x.to = string(x.text); len(x.bytes) > 0 {
			if *x.to = string(x.bytes); x.text != "" {
				return nil, fmt.Errorf("both %s and %s_base64", x.name, x.name)
			}
		}
	}
	for name, value := range f.Properties {
		m.Properties = append(m.Properties, client.Property{Name: name, Value: string(value)})
	}
	for name, value := range f.PropertiesBase64 {
		decoded, err := base64.StdEncoding.DecodeString(name)
		if err != nil {
			return nil, fmt.Errorf("properties_base64: the name %q is not base64", name)
		}
		m.Properties = append(m.Properties, client.Property{Name: string(decoded), Value: string(value)})
	}
	if err := f.addPriority(m); err != nil {
		return nil, err
	}
	slices.SortFunc(m.Properties, func(a, b client.Property) int {
		return cmp.Or(cmp.Compare(codec.PropertyRank(a.Name), codec.PropertyRank(b.Name)), strings.Compare(a.Name, b.Name))
	})
	if f.Delay != "" {
		if m.Delay, err = o.Duration(string(f.Delay)); err != nil {
			return nil, fmt.Errorf("delay is %q: %w", f.Delay, err)
		}
	}
	if f.DeliverAt != "" {
		if m.DeliverAt, err = o.Moment(string(f.DeliverAt)); err != nil {
			return nil, fmt.Errorf("deliver_at is %q: %w", f.DeliverAt, err)
		}
	}
	if f.At != "" {
		if f.DeliverAt != "" {
			return nil, errors.New("at is another name for deliver_at, so give only one of them")
		}
		if m.DeliverAt, err = o.Moment(string(f.At)); err != nil {
			return nil, fmt.Errorf("at is %q: %w", f.At, err)
		}
	}
	if f.StartWithin != "" {
		if m.StartWithin, err = o.timeLimit(f.StartWithin); err != nil {
			return nil, fmt.Errorf("start_within is %q: %w", f.StartWithin, err)
		}
	}
	if f.Invisible != "" {
		if m.Invisible, err = o.timeLimit(f.Invisible); err != nil {
			return nil, fmt.Errorf("invisible is %q: %w", f.Invisible, err)
		}
	}
	return m, nil
}

// timeLimit parses a duration that, unlike a delay, cannot be negative.
func (o *Options) timeLimit(value text) (time.Duration, error) {
	d, err := o.Duration(string(value))
	if err == nil && d < 0 {
		err = errors.New("it cannot be negative")
	}
	return d, err
}

// addPriority checks the priority, which is either the field or, in the output of pop and peek, a property. The message
// gets it as a property, so that an explicit "normal" overrides the flag --priority.
func (f *fields) addPriority(m *client.Message) error {
	name := cmp.Or(f.Priority, f.Properties[codec.PropertyPriority])
	if name == "" {
		return nil
	}
	m.Properties = slices.DeleteFunc(m.Properties, func(p client.Property) bool { return p.Name == codec.PropertyPriority })
	m.Properties = append(m.Properties, client.Property{Name: codec.PropertyPriority, Value: string(name)})
	return new(client.Priority).UnmarshalText([]byte(name))
}

// body returns the content of a JSON string, and the compact JSON text of any other value.
func (f *fields) body() ([]byte, error) {
	switch {
	case f.cell != nil && f.BodyBase64 == nil:
		return []byte(*f.cell), nil
	case f.cell == nil && len(f.Body) == 0 || string(f.Body) == "null":
		return f.BodyBase64, nil
	case f.BodyBase64 != nil:
		return nil, errors.New("both body and body_base64")
	case f.Body[0] == '"':
		if content, ok := literalContent(f.Body); ok {
			return content, nil
		}
		var s text
		err := s.UnmarshalJSON(f.Body)
		return []byte(s), err
	}
	var compact bytes.Buffer
	err := json.Compact(&compact, f.Body)
	return compact.Bytes(), err
}
