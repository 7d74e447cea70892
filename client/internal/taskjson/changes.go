package taskjson

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
)

// This file finds values that encoding/json would decode without an error, but with another meaning.

// DecodeValue is like Decode, but refuses null unless a T can be nil or has no content.
func DecodeValue[T any](text []byte, value *T) error {
	if err := Decode(text, value); err != nil {
		return err
	}
	if string(bytes.Trim(text, jsonSpace)) != "null" || reflect.TypeFor[T]().Size() == 0 {
		return nil
	}
	if again, _ := json.Marshal(value); string(again) != "null" {
		return fmt.Errorf("null is not a %T", *value)
	}
	return nil
}

// DecodeSaved is DecodeValue for what another version of the code may have saved. It refuses text if T has both lost a field
// and gained one, because that may be a renamed field, which would get its zero value.
func DecodeSaved[T any](text []byte, value *T) error {
	if err := DecodeValue(text, value); err != nil || !hasUnknownField[T](text) {
		return err
	}
	var saved any
	if err := Decode(text, &saved); err != nil {
		return err
	}
	var c fieldChanges
	c.find(saved, reflect.TypeFor[T](), "value")
	for _, added := range c.added {
		for _, removed := range c.removed {
			if added.mayReplace(removed.value) {
				return fmt.Errorf("it has the unknown field %s and lacks %s: if the field was renamed, keep the old name in its json tag",
					removed.path, added.path)
			}
		}
	}
	return nil
}

func hasUnknownField[T any](text []byte) bool {
	if !bytes.Contains(text, []byte("{")) {
		return false
	}
	d := json.NewDecoder(bytes.NewReader(text))
	d.UseNumber()
	d.DisallowUnknownFields()
	return d.Decode(new(T)) != nil
}

// fieldChanges has each path once, because the items of a slice or a map share theirs.
type fieldChanges struct {
	added   []addedField
	removed []removedField
}

type addedField struct {
	path string
	reflect.StructField
}

type removedField struct {
	path  string
	value any
}

// mayReplace reports whether the field can be the new place of a value. A field that is omitted when it is empty need not
// be new at all, so it counts only if the value fits it. Any number fits a numeric field, whose unit may have changed.
func (f *addedField) mayReplace(value any) bool {
	tag := f.Tag.Get("json")
	if !strings.Contains(tag, ",omit") || strings.Contains(tag, ",string") {
		return true
	}
	if _, isNumber := value.(json.Number); isNumber {
		value = 0
	}
	text, _ := json.Marshal(value)
	return value != nil && Decode(text, reflect.New(f.Type).Interface()) == nil
}

func (c *fieldChanges) find(saved any, t reflect.Type, path string) {
	if encodesItself(t) || decodesItself(t) {
		return
	}
	members, isObject := saved.(map[string]any)
	switch items, _ := saved.([]any); t.Kind() {
	case reflect.Pointer:
		c.find(saved, t.Elem(), path)
	case reflect.Map, reflect.Slice, reflect.Array:
		for _, item := range slices.AppendSeq(items, maps.Values(members)) {
			c.find(item, t.Elem(), path+"[]")
		}
	case reflect.Struct:
		if isObject {
			c.findInStruct(members, t, path)
		}
	}
}

func (c *fieldChanges) findInStruct(members map[string]any, t reflect.Type, path string) {
	keys, known, keepsOthers := slices.Sorted(maps.Keys(members)), map[string]bool{}, false
	for _, f := range jsonFields(t, map[reflect.Type]bool{}) {
		if hasEmbedOption(f) { // a map or a jsontext.Value, which keeps all other members
			keepsOthers = true
			continue
		}
		key := f.Name
		if i := slices.IndexFunc(keys, func(k string) bool { return strings.EqualFold(k, key) }); i >= 0 && !slices.Contains(keys, key) {
			key = keys[i]
		}
		place := path + "." + f.Name
		if value, ok := members[key]; ok {
			known[key] = true
			c.find(value, f.Type, place)
		} else if !slices.ContainsFunc(c.added, func(x addedField) bool { return x.path == place }) {
			c.added = append(c.added, addedField{place, f})
		}
	}
	for _, key := range keys {
		place := path + "." + key
		isNoted := func(x removedField) bool { return x.path == place && (x.value != nil || members[key] == nil) }
		if !known[key] && !keepsOthers && !slices.ContainsFunc(c.removed, isNoted) {
			c.removed = append(c.removed, removedField{place, members[key]})
		}
	}
}

// jsonFields returns the fields of a struct under their names in JSON, with those of embedded structs.
func jsonFields(t reflect.Type, seen map[reflect.Type]bool) (fields []reflect.StructField) {
	seen[t] = true
	for f := range encodedFields(t) {
		name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
		inner := f.Type
		if inner.Kind() == reflect.Pointer {
			inner = inner.Elem()
		}
		if !f.Anonymous && !hasEmbedOption(f) || name != "" || inner.Kind() != reflect.Struct {
			f.Name = cmp.Or(name, f.Name)
			fields = append(fields, f)
		} else if !seen[inner] {
			for _, promoted := range jsonFields(inner, seen) {
				if inner != f.Type { // a nil pointer omits them
					promoted.Tag = `json:",omitempty"`
				}
				fields = append(fields, promoted)
			}
		}
	}
	return fields
}

func hasEmbedOption(f reflect.StructField) bool { return f.Tag.Get("json") == ",embed" }

// EncodeStepValue refuses a value whose JSON would not decode to the same value.
func EncodeStepValue[T any](value T) ([]byte, error) {
	text, err := Encode(&value, "value")
	if err != nil {
		return nil, err
	}
	again, err := encodeAgain[T](text)
	if err != nil {
		return nil, err
	}
	if !Equal(text, again) {
		return nil, changedError(cmp.Or(changedPath(text, again, "value"), "value"))
	}
	return text, nil
}

// EncodeResult refuses a result that its waiter would decode to another value without an error. A result that Go cannot
// decode at all is stored, because a program in another language may read it.
func EncodeResult[T any](result T) ([]byte, error) {
	if t := reflect.TypeFor[T](); IsOpaque(t) {
		return nil, fmt.Errorf("%v has no exported fields", t)
	}
	text, err := Encode(&result, "result")
	if err != nil {
		return nil, err
	}
	if again, err := encodeAgain[T](text); err == nil && !bytes.Equal(text, again) {
		if path := changedPath(text, again, "result"); path != "" {
			return nil, changedError(path)
		}
	}
	return text, nil
}

func encodeAgain[T any](text []byte) ([]byte, error) {
	var decoded T
	if err := Decode(text, &decoded); err != nil {
		return nil, err
	}
	return Encode(&decoded, "value")
}

func changedError(path string) error {
	return fmt.Errorf("%s would decode changed: use a concrete type that encoding/json can restore", path)
}

// changedPath returns the first place at which two outputs of Encode have different values, or "".
func changedPath(a, b []byte, path string) string {
	var x, y any
	if Decode(a, &x) != nil || Decode(b, &y) != nil {
		return path
	}
	return difference(x, y, path)
}

func difference(x, y any, path string) string {
	if reflect.DeepEqual(x, y) {
		return ""
	}
	switch x := x.(type) {
	case map[string]any:
		if y, ok := y.(map[string]any); ok {
			for _, key := range slices.Sorted(maps.Keys(x)) {
				if found := difference(x[key], y[key], path+"."+key); found != "" {
					return found
				}
			}
		}
	case []any:
		if y, ok := y.([]any); ok {
			for i := range min(len(x), len(y)) {
				if found := difference(x[i], y[i], fmt.Sprintf("%s[%d]", path, i)); found != "" {
					return found
				}
			}
		}
	}
	return path
}
