// Package taskjson converts the arguments, results, saved values and signals of tasks to JSON that other languages can
// read, and back.
package taskjson

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"sync"
)

// jsonSpace has the characters that JSON treats as white space.
const jsonSpace = " \t\r\n"

var errNotAnObject = errors.New("they are not a JSON object")

// CheckArguments refuses a type that cannot hold arguments by name.
func CheckArguments(t reflect.Type) error {
	if t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	switch {
	case t.Kind() != reflect.Struct && t.Kind() != reflect.Map:
		return fmt.Errorf("the arguments must be a struct or a map, not %v", t)
	case t.Kind() == reflect.Struct && IsOpaque(t):
		return fmt.Errorf("%v has no exported fields, so its arguments would not be sent", t)
	}
	return nil
}

// IsOpaque reports whether t is a struct without exported fields, or a pointer, slice or map of one. JSON omits its data.
func IsOpaque(t reflect.Type) bool {
	if kind := t.Kind(); !encodesItself(t) && (kind == reflect.Pointer || kind == reflect.Slice || kind == reflect.Map) {
		t = t.Elem()
	}
	return t.Kind() == reflect.Struct && t.NumField() > 0 && !encodesItself(t) &&
		!slices.ContainsFunc(reflect.VisibleFields(t), reflect.StructField.IsExported)
}

// EncodeArguments is like Encode, but the result must be a JSON object.
func EncodeArguments(args any) ([]byte, error) {
	body, err := Encode(args, "arguments")
	if err == nil && body[0] != '{' {
		err = errNotAnObject
	}
	if err != nil {
		return nil, fmt.Errorf("cannot encode the arguments: %w", err)
	}
	return body, nil
}

// DecodeArguments refuses an unknown argument, because dropping it could change what the job does.
func DecodeArguments(body []byte, args any) error {
	if body = bytes.Trim(body, jsonSpace); len(body) == 0 {
		body = []byte("{}")
	}
	if body[0] != '{' {
		return errNotAnObject
	}
	d := decoders.Get().(*decoder)
	d.input.Reset(body)
	start := d.InputOffset()
	if err := d.Decode(args); err != nil {
		return err
	}
	if d.InputOffset()-start != int64(len(body)) {
		return errors.New("there is text after the JSON object")
	}
	// Only a decoder that has consumed all its input without an error can be used again.
	if d.input.Reset(nil); len(body) <= maxPooledBytes {
		decoders.Put(d)
	}
	return nil
}

// IsEmptyOrObject reports whether body can be the arguments of any task.
func IsEmptyOrObject(body []byte) bool {
	body = bytes.Trim(body, jsonSpace)
	return len(body) == 0 || body[0] == '{' && json.Valid(body)
}

// Decode is like json.Unmarshal, but decodes numbers as DecodeArguments does.
func Decode(text []byte, result any) error {
	d := json.NewDecoder(bytes.NewReader(text))
	d.UseNumber()
	if err := d.Decode(result); err != nil {
		return err
	}
	if len(bytes.Trim(text[d.InputOffset():], jsonSpace)) > 0 {
		return errors.New("there is text after the JSON value")
	}
	return nil
}

// maxPooledBytes keeps large buffers out of the pools.
const maxPooledBytes = 64 << 10

type decoder struct {
	*json.Decoder
	input bytes.Reader
}

type encoder struct {
	*json.Encoder
	output bytes.Buffer
}

// Creating a decoder or an encoder costs more than the arguments of a typical job do.
var (
	decoders = sync.Pool{New: func() any {
		d := new(decoder)
		d.Decoder = json.NewDecoder(&d.input)
		d.DisallowUnknownFields()
		d.UseNumber() // a float64 would round a 64-bit id
		return d
	}}
	encoders = sync.Pool{New: func() any {
		e := new(encoder)
		e.Encoder = json.NewEncoder(&e.output)
		e.SetEscapeHTML(false) // operators read the text
		return e
	}}
)

// Encode returns what a pointer points to as JSON. Nil slices and maps become empty ones, because a program in another
// language would refuse null for a list. Errors call the value what.
func Encode(pointer any, what string) ([]byte, error) {
	text, err := marshal(pointer)
	if err == nil && hasReplacement(text) {
		err = checkKeys(reflect.ValueOf(pointer), what, 0)
	}
	if err != nil || !bytes.Contains(text, []byte("null")) {
		return text, err
	}
	fillNils(reflect.ValueOf(&pointer).Elem(), 0)
	return marshal(pointer)
}

func marshal(v any) ([]byte, error) {
	e := encoders.Get().(*encoder)
	if err := e.Encode(v); err != nil {
		return nil, err
	}
	text := bytes.Clone(bytes.TrimSuffix(e.output.Bytes(), []byte("\n")))
	if e.output.Reset(); len(text) <= maxPooledBytes {
		encoders.Put(e)
	}
	return text, nil
}

// maxDepth ends fillNils in a cycle that encoding/json has not reported, because it skips one of the fields.
const maxDepth = 1000

// fillNils replaces the nil slices and maps in v with empty ones. It copies whatever v refers to, so the caller's value
// does not change.
func fillNils(v reflect.Value, depth int) {
	if depth++; depth > maxDepth || encodesItself(v.Type()) {
		return
	}
	filled := func(x reflect.Value) reflect.Value {
		c := reflect.New(x.Type()).Elem()
		c.Set(x)
		fillNils(c, depth)
		return c
	}
	switch kind := v.Kind(); {
	case kind == reflect.Struct:
		for f, value := range v.Fields() {
			tag := f.Tag.Get("json")
			omitted := tag == "-" || strings.Contains(tag, ",omitzero") && value.IsZero()
			if !omitted && (f.IsExported() || f.Anonymous) {
				fillNils(value, depth)
			}
		}
	case !v.CanSet(): // an embedded type that is not exported
	case kind == reflect.Pointer && !v.IsNil():
		v.Set(filled(v.Elem()).Addr())
	case kind == reflect.Interface && !v.IsNil():
		v.Set(filled(v.Elem()))
	case kind == reflect.Map:
		m := reflect.MakeMapWithSize(v.Type(), v.Len())
		for key, value := range v.Seq2() {
			m.SetMapIndex(key, filled(value))
		}
		v.Set(m)
	case kind == reflect.Slice:
		v.Set(reflect.AppendSlice(reflect.MakeSlice(v.Type(), 0, v.Len()), v))
		fallthrough
	case kind == reflect.Array:
		for i := 0; i < v.Len() && v.Type().Elem().Kind() != reflect.Uint8; i++ {
			fillNils(v.Index(i), depth)
		}
	}
}
