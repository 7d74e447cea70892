package plaintext

import (
	"bytes"
	"encoding/json"
	"fmt"
)

// JSONLine returns v as one line of JSON that ends with a newline. It also escapes U+0080 to U+009F, which JSON allows.
// Some terminals interpret these control characters, and Java's Scanner and Python's str.splitlines end a line at U+0085.
// The errors are those of json.Marshal.
func JSONLine(v any) ([]byte, error) {
	var b bytes.Buffer
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false)
	if err := e.Encode(v); err != nil {
		return nil, err
	}
	const lead = 0xc2 // the first byte of each of these characters in UTF-8
	line := b.Bytes()
	if bytes.IndexByte(line, lead) < 0 {
		return line, nil
	}
	escaped := make([]byte, 0, len(line)+16)
	for {
		before, after, found := bytes.Cut(line, []byte{lead})
		escaped, line = append(escaped, before...), after
		switch {
		case !found:
			return escaped, nil
		case after[0] >= 0x80 && after[0] < 0xa0:
			escaped, line = fmt.Appendf(escaped, `\u%04x`, after[0]), after[1:]
		default:
			escaped = append(escaped, lead)
		}
	}
}
