package taskjson

import (
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"sync"

	"github.com/leasemq/leasemq/internal/text/jsonvalue"
)

// This file handles write-only types, which have a method to encode but none to decode. Their JSON is meant for other
// programs, so a result with such a type is stored, and only a Go program that would misread it gets an error.

var writeOnlyParts sync.Map // from reflect.Type to bool

// HasWriteOnlyPart reports whether t is or contains a write-only type.
func HasWriteOnlyPart(t reflect.Type) bool {
	has, ok := writeOnlyParts.Load(t)
	if !ok {
		has = findWriteOnly(t, map[reflect.Type]bool{})
		writeOnlyParts.Store(t, has)
	}
	return has.(bool)
}

func findWriteOnly(t reflect.Type, seen map[reflect.Type]bool) bool {
	if seen[t] || decodesItself(t) {
		return false
	}
	seen[t] = true
	switch kind := t.Kind(); {
	case encodesItself(t):
		return true
	case kind == reflect.Pointer, kind == reflect.Slice, kind == reflect.Array, kind == reflect.Map:
		return findWriteOnly(t.Elem(), seen)
	case kind == reflect.Struct:
		for f := range encodedFields(t) {
			if findWriteOnly(f.Type, seen) {
				return true
			}
		}
	}
	return false
}

// CheckReadable returns an error if a write-only part of a T would get another value from a result than was written.
func CheckReadable[T any](text []byte) error {
	t := reflect.TypeFor[T]()
	if !HasWriteOnlyPart(t) {
		return nil
	}
	var stored any
	if err := Decode(text, &stored); err != nil {
		return err
	}
	return checkReadable(stored, t, "result")
}

func checkReadable(stored any, t reflect.Type, path string) error {
	members, _ := stored.(map[string]any)
	switch items, _ := stored.([]any); {
	case stored == nil || !HasWriteOnlyPart(t):
	case encodesItself(t):
		if place, found := misreadPlace(stored, t); found {
			return fmt.Errorf("%s%s would decode changed: give %v an UnmarshalJSON method, or read the result as another type", path, place, t)
		}
	case t.Kind() == reflect.Pointer:
		return checkReadable(stored, t.Elem(), path)
	case t.Kind() == reflect.Struct:
		fields := jsonFields(t, map[reflect.Type]bool{})
		for _, f := range fields {
			member := members[f.Name]
			if hasEmbedOption(f) {
				others := maps.Clone(members)
				for _, named := range fields {
					delete(others, named.Name)
				}
				member = others
			}
			if err := checkReadable(member, f.Type, path+"."+f.Name); err != nil {
				return err
			}
		}
	default:
		for _, item := range slices.AppendSeq(items, maps.Values(members)) {
			if err := checkReadable(item, t.Elem(), path+"[]"); err != nil {
				return err
			}
		}
	}
	return nil
}

// misreadPlace looks for a loss in decoding a write-only type. A key that the type only computes from its fields is no loss.
func misreadPlace(stored any, t reflect.Type) (place string, found bool) {
	second := rewrite(stored, t)
	if jsonvalue.EqualDecoded(stored, second) {
		return "", false
	}
	third := rewrite(second, t)
	members, isObject := stored.(map[string]any)
	if !isObject || t.Kind() != reflect.Struct {
		return "", isConverted(stored, second, third)
	}
	seconds, _ := second.(map[string]any)
	thirds, _ := third.(map[string]any)
	keys, fields := slices.Sorted(maps.Keys(members)), jsonFields(t, map[reflect.Type]bool{})
	lacksRequired := false
	lacksAny := slices.ContainsFunc(reflect.VisibleFields(t), func(f reflect.StructField) bool {
		return !f.IsExported() && !f.Anonymous || f.Tag.Get("json") == "-"
	})
	for _, f := range fields {
		if !slices.ContainsFunc(keys, func(key string) bool { return strings.EqualFold(key, f.Name) }) {
			lacksAny, lacksRequired = true, lacksRequired || !strings.Contains(f.Tag.Get("json"), ",omit")
		}
	}
	for _, key := range keys {
		again, isWritten := seconds[key]
		if slices.ContainsFunc(fields, func(f reflect.StructField) bool { return strings.EqualFold(key, f.Name) }) {
			found = isConverted(members[key], again, thirds[key])
		} else {
			found = (lacksRequired || lacksAny && (isWritten || second == nil)) && !jsonvalue.EqualDecoded(members[key], again)
		}
		if found {
			return "." + key, true
		}
	}
	return "", false
}

// isConverted reports whether each encoding changes a value again, as a change of unit does, unless that has reached 0.
// A method that only rounds or redacts keeps its own output, and one that writes another kind has not written the first value.
func isConverted(first, second, third any) bool {
	return reflect.TypeOf(first) == reflect.TypeOf(second) && !jsonvalue.EqualDecoded(first, second) &&
		(!jsonvalue.EqualDecoded(second, third) || jsonvalue.EqualDecoded(second, json.Number("0")))
}

// rewrite decodes JSON as a t, and returns the JSON of that value. It returns nil if either fails.
func rewrite(stored any, t reflect.Type) (again any) {
	value := reflect.New(t).Interface()
	text, err := marshal(stored)
	if err != nil || Decode(text, value) != nil {
		return nil
	}
	defer func() { _ = recover() }() // the method may rely on a field that decoding has left nil
	if text, err = marshal(value); err != nil || Decode(text, &again) != nil {
		return nil
	}
	return again
}
