// Package jsonvalue compares JSON texts by their values.
package jsonvalue

import (
	"bytes"
	"encoding/json"
	"maps"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"
)

// Equal reports whether a and b are the same bytes, or JSON for the same value. White space, escapes, the order of keys
// and the notation of numbers do not matter.
func Equal(a, b []byte) bool {
	if bytes.Equal(a, b) {
		return true
	}
	x, isJSON := decode(a)
	if !isJSON {
		return false
	}
	y, isJSON := decode(b)
	return isJSON && EqualDecoded(x, y)
}

// EqualDecoded is Equal for what a json.Decoder with UseNumber has decoded.
func EqualDecoded(x, y any) bool {
	switch x := x.(type) {
	case map[string]any:
		y, ok := y.(map[string]any)
		return ok && maps.EqualFunc(x, y, EqualDecoded)
	case []any:
		y, ok := y.([]any)
		return ok && slices.EqualFunc(x, y, EqualDecoded)
	case json.Number:
		y, ok := y.(json.Number)
		return ok && (x == y || canonical(x) == canonical(y))
	}
	return x == y
}

func decode(text []byte) (value any, ok bool) {
	if !utf8.Valid(text) || !json.Valid(text) { // the decoder would replace other bytes, and ignore trailing text
		return nil, false
	}
	d := json.NewDecoder(bytes.NewReader(text))
	d.UseNumber()
	err := d.Decode(&value)
	return value, err == nil
}

// canonical returns the significant digits and the exponent of n. A float64 would round a 64-bit id, and a big.Rat would
// expand 1e999999.
func canonical(n json.Number) string {
	mantissa, exponentText, hasExponent := strings.Cut(strings.ToLower(string(n)), "e")
	exponent, err := strconv.ParseInt(exponentText, 10, 32)
	if hasExponent && err != nil {
		return string(n)
	}
	whole, fraction, _ := strings.Cut(mantissa, ".")
	digits := strings.TrimLeft(whole+fraction, "-0")
	significant := strings.TrimRight(digits, "0")
	if significant == "" {
		return "0"
	}
	exponent += int64(len(digits) - len(significant) - len(fraction))
	if whole[0] == '-' {
		significant = "-" + significant
	}
	return significant + "e" + strconv.FormatInt(exponent, 10)
}
