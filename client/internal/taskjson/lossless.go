package taskjson

import (
	"bytes"
	"fmt"
	"iter"
	"reflect"
	"strings"
)

// This file finds what encoding/json would encode without an error, but could not decode to an equal value.

// UndecodableField returns the path and the type of a field of t that is an interface with methods. The type is nil if
// there is no such field.
func UndecodableField(t reflect.Type, path string, seen map[reflect.Type]bool) (string, reflect.Type) {
	if seen[t] || decodesItself(t) {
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

// UnsavablePart returns a part of t, or t itself, that keeps every useful value of t from being saved, or nil. It ignores a
// part that a struct can omit or leave empty.
func UnsavablePart(t reflect.Type) reflect.Type {
	switch kind := t.Kind(); {
	case encodesItself(t):
	case kind == reflect.Interface && t.NumMethod() > 0:
		return t
	case kind == reflect.Pointer, kind == reflect.Slice, kind == reflect.Map:
		t = t.Elem()
	}
	return unencodablePart(t)
}

func unencodablePart(t reflect.Type) reflect.Type {
	if encodesItself(t) {
		return nil
	}
	switch t.Kind() {
	case reflect.Func, reflect.Chan, reflect.Complex64, reflect.Complex128:
		return t
	case reflect.Struct:
		for f := range encodedFields(t) {
			if found := unencodablePart(f.Type); found != nil && !strings.Contains(f.Tag.Get("json"), ",omit") {
				return found
			}
		}
	}
	return nil
}

// Equal reports whether two outputs of Encode are the same. Replacing bytes that are not UTF-8 changes how a string is
// escaped and where a key is sorted, so such texts are compared by their values.
func Equal(a, b []byte) bool {
	if same := bytes.Equal(a, b); same || !hasReplacement(a) {
		return same
	}
	var x, y any
	return Decode(a, &x) == nil && Decode(b, &y) == nil && reflect.DeepEqual(x, y)
}

func hasReplacement(text []byte) bool {
	return bytes.Contains(text, []byte(`\ufffd`)) || bytes.Contains(text, []byte("\ufffd"))
}

// checkKeys returns an error if a map in v would lose an entry. encoding/json replaces each byte that is not UTF-8 with
// U+FFFD, which can make two keys equal.
func checkKeys(v reflect.Value, path string, depth int) error {
	if depth++; depth > maxDepth || !v.IsValid() || encodesItself(v.Type()) {
		return nil
	}
	switch v.Kind() {
	case reflect.Pointer, reflect.Interface:
		return checkKeys(v.Elem(), path, depth)
	case reflect.Struct:
		for f := range encodedFields(v.Type()) {
			if err := checkKeys(v.FieldByIndex(f.Index), path+"."+f.Name, depth); err != nil {
				return err
			}
		}
	case reflect.Slice, reflect.Array:
		for i := 0; i < v.Len() && v.Type().Elem().Kind() != reflect.Uint8; i++ {
			if err := checkKeys(v.Index(i), fmt.Sprintf("%s[%d]", path, i), depth); err != nil {
				return err
			}
		}
	case reflect.Map:
		written := map[string]bool{}
		for key, value := range v.Seq2() {
			if key.Kind() == reflect.String {
				text := string([]rune(key.String()))
				if written[text] {
					return fmt.Errorf("an entry of %s would be lost, because two keys differ only in bytes that are not UTF-8", path)
				}
				written[text] = true
			}
			if err := checkKeys(value, fmt.Sprintf("%s[%#v]", path, key), depth); err != nil {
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
