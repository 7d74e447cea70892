package taskjson

import (
	"encoding"
	"encoding/json"
	"fmt"
	"iter"
	"reflect"
	"unicode/utf8"
)

// This file finds what encoding/json would encode without an error, but could not decode to an equal value.

// UndecodableField returns the path and the type of a field of t that is an interface with methods. The type is nil if
// there is no such field.
func UndecodableField(t reflect.Type, path string, seen map[reflect.Type]bool) (string, reflect.Type) {
	p := reflect.PointerTo(t)
	if seen[t] || p.Implements(reflect.TypeFor[json.Unmarshaler]()) || p.Implements(reflect.TypeFor[encoding.TextUnmarshaler]()) {
		return "", nil
	}
	seen[t] = true
	switch t.Kind() {
	case reflect.Interface:
		if t.NumMethod() > 0 {
			return path, t
		}
	case reflect.Pointer, reflect.Slice, reflect.Array, reflect.Map:
		return UndecodableField(t.Elem(), path, seen)
	case reflect.Struct:
		for f := range encodedFields(t) {
			if path, found := UndecodableField(f.Type, path+"."+f.Name, seen); found != nil {
				return path, found
			}
		}
	}
	return "", nil
}

// checkText returns an error if v has a string that is not UTF-8. encoding/json would replace its bytes with U+FFFD.
func checkText(v reflect.Value, path string, depth int) error {
	if depth++; depth > maxDepth || !v.IsValid() || encodesItself(v.Type()) {
		return nil
	}
	switch v.Kind() {
	case reflect.String:
		if !utf8.ValidString(v.String()) {
			return fmt.Errorf("%s is not UTF-8, so it would arrive changed; use []byte, or strings.ToValidUTF8", path)
		}
	case reflect.Pointer, reflect.Interface:
		return checkText(v.Elem(), path, depth)
	case reflect.Struct:
		for f := range encodedFields(v.Type()) {
			if err := checkText(v.FieldByIndex(f.Index), path+"."+f.Name, depth); err != nil {
				return err
			}
		}
	case reflect.Slice, reflect.Array:
		for i := 0; i < v.Len() && v.Type().Elem().Kind() != reflect.Uint8; i++ {
			if err := checkText(v.Index(i), fmt.Sprintf("%s[%d]", path, i), depth); err != nil {
				return err
			}
		}
	case reflect.Map:
		for key, value := range v.Seq2() {
			if err := checkText(key, "a key of "+path, depth); err != nil {
				return err
			}
			if err := checkText(value, fmt.Sprintf("%s[%#v]", path, key), depth); err != nil {
				return err
			}
		}
	}
	return nil
}

// encodedFields yields the fields of a struct that encoding/json does not skip.
func encodedFields(t reflect.Type) iter.Seq[reflect.StructField] {
	return func(yield func(reflect.StructField) bool) {
		for f := range t.Fields() {
			isStruct := f.Type.Kind() == reflect.Struct || f.Type.Kind() == reflect.Pointer
			if f.Tag.Get("json") != "-" && (f.IsExported() || f.Anonymous && isStruct) && !yield(f) {
				return
			}
		}
	}
}
