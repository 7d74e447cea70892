package messagefile

import (
	"fmt"
	"io"

	"github.com/leasemq/leasemq/client"
)

// whole is the format in which the entire input is the body of one message.
type whole struct {
	from io.Reader
	most int // limit on the bytes of the body
	read bool
}

func (w *whole) next() (*client.Message, int, error) {
	if w.read {
		return nil, 0, io.EOF
	}
	w.read = true
	body, err := io.ReadAll(io.LimitReader(w.from, int64(w.most)+1))
	if err != nil {
		return nil, 0, err
	}
	if len(body) > w.most {
		return nil, 0, fmt.Errorf("the input is longer than %d bytes, the limit of one message", w.most)
	}
	return &client.Message{Body: body}, 1, nil
}
