package remoting

import (
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
)

// The Java client sends its headers as JSON, several for each message. They have a fixed shape, so this file reads and
// writes them without reflection. Only strings with escapes go through encoding/json.

func (f *Frame) parseJSON(header string) bool {
	s := &jsonScanner{header}
	return s.object(func(name string) bool {
		if name == "extFields" {
			return s.skip("null") || s.object(func(name string) bool {
				value, ok := s.scalar()
				return ok && f.addField(name, value)
			})
		}
		value, ok := s.scalar()
		number := func() int {
			n, err := strconv.ParseInt(value, 10, 32)
			ok = ok && err == nil
			return int(n)
		}
		switch name {
		case "code":
			f.Code = number()
		case "opaque":
			f.ID = int32(number())
		case "version":
			f.Version = number()
		case "flag":
			f.setFlags(number())
		case "language":
			f.FromGo = value == "GO"
		case "remark":
			f.Remark = value
		}
		return ok
	})
}

// jsonScanner reads from the beginning of rest. Its methods report whether they have found what they expect.
type jsonScanner struct{ rest string }

func (s *jsonScanner) skip(token string) (found bool) {
	for s.rest != "" && s.rest[0] <= ' ' {
		s.rest = s.rest[1:]
	}
	s.rest, found = strings.CutPrefix(s.rest, token)
	return found
}

// object calls readValue for each member.
func (s *jsonScanner) object(readValue func(name string) bool) bool {
	if !s.skip("{") {
		return false
	}
	for first := true; !s.skip("}"); first = false {
		if !first && !s.skip(",") {
			return false
		}
		if name, ok := s.scalar(); !ok || !s.skip(":") || !readValue(name) {
			return false
		}
	}
	return true
}

// scalar returns the content of a string, the text of a number or a Boolean, or "" for null.
func (s *jsonScanner) scalar() (value string, ok bool) {
	if s.skip("null") {
		return "", true
	}
	text := s.rest
	if !strings.HasPrefix(text, `"`) {
		s.rest = strings.TrimLeft(text, "+-.0123456789Etruefals")
		return text[:len(text)-len(s.rest)], len(s.rest) < len(text)
	}
	for i, escaped := 1, false; i < len(text); i++ {
		switch text[i] {
		case '\\':
			i, escaped = i+1, true
		case '"':
			if s.rest = text[i+1:]; !escaped {
				return text[1:i], true
			}
			var unescaped string
			err := json.Unmarshal([]byte(text[:i+1]), &unescaped)
			return unescaped, err == nil
		}
	}
	return "", false
}

func (f *Frame) appendJSON(b []byte) []byte {
	language := "OTHER"
	if f.FromGo {
		language = "GO"
	}
	b = fmt.Appendf(b, `{"code":%d,"flag":%d,"language":"%s","opaque":%d,"version":%d`,
		f.Code, f.flags(), language, f.ID, f.Version)
	if f.Remark != "" {
		b = appendJSONString(append(b, `,"remark":`...), f.Remark)
	}
	b = append(b, `,"extFields":{`...)
	for i, field := range f.Fields {
		if i > 0 {
			b = append(b, ',')
		}
		b = appendJSONString(append(appendJSONString(b, field[0]), ':'), field[1])
	}
	return append(b, "}}"...)
}

func appendJSONString(b []byte, s string) []byte {
	for _, c := range []byte(s) {
		if c < ' ' || c > '~' || c == '"' || c == '\\' {
			quoted, _ := json.Marshal(s) // strings always encode
			return append(b, quoted...)
		}
	}
	return append(append(append(b, '"'), s...), '"')
}
