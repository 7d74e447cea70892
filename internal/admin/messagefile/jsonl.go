package messagefile

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"strings"

	"github.com/leasemq/leasemq/client"
)

// jsonLines reads one JSON object from each line, and skips blank lines. If the input begins with an array, or with an
// object that spans several lines, it uses a jsonDocument instead.
type jsonLines struct {
	from    *lineReader
	options *Options

	begun    bool
	document *jsonDocument // set if the input does not have one object per line
}

func (j *jsonLines) next() (*client.Message, int, error) {
	for j.document == nil {
		line, err := j.from.next()
		if err != nil {
			return nil, 0, err
		}
		if blank(line) {
			continue
		}
		if array := bytes.TrimSpace(line)[0] == '['; !j.begun && (array || unfinished(line)) {
			whole := io.MultiReader(strings.NewReader(string(line)+"\n"), j.from.from)
			j.document = newJSONDocument(whole, j.from.line, j.from.most, array, j.options)
			break
		}
		j.begun = true
		m, err := parseObject(line, j.options)
		if err != nil && unfinished(line) {
			err = errors.New("the JSON object does not end on this line, as those before do")
		}
		return m, j.from.line, at(j.from.line, err)
	}
	return j.document.next()
}

// unfinished reports whether line is the beginning of a JSON value.
func unfinished(line []byte) bool {
	if json.Valid(line) {
		return false
	}
	var value json.RawMessage
	return errors.Is(json.NewDecoder(bytes.NewReader(line)).Decode(&value), io.ErrUnexpectedEOF)
}
