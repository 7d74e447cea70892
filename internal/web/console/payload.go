package console

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math"
	"net/url"
	"strings"
	"unicode/utf8"

	"github.com/leasemq/leasemq/client"
)

const (
	maxPreviews        = 50       // per request
	maxPreviewReadSize = 32 << 20 // bytes of bodies after which a request leaves the rest to the next one
	previewTextBytes   = 200
	previewBinaryBytes = 12
)

// preview is the start of a message's body.
type preview struct {
	Kind  string `json:"kind"` // text, binary, hidden or gone
	Text  string `json:"text"` // on one line; hexadecimal if the body is binary
	Bytes int    `json:"bytes"`
}

// previews answers with the start of each body that a parameter "m" names, in order. The answer may cover only the
// first ones. An "m" is a message ID, optionally followed by its topic, and then by its queue and offset, which saves a
// search.
func previews(ctx context.Context, broker *client.Client, q url.Values) (any, error) {
	if len(q["m"]) > maxPreviews {
		return nil, badRequest{fmt.Errorf("%d messages were named, but the limit is %d", len(q["m"]), maxPreviews)}
	}
	list, read := []preview{}, 0
	for _, name := range q["m"] {
		if read >= maxPreviewReadSize {
			break
		}
		body, err := readBody(ctx, broker, name)
		switch {
		case errors.Is(err, client.ErrNotAllowed):
			list = append(list, preview{Kind: "hidden"})
		case errors.Is(err, client.ErrMessageNotFound), errors.Is(err, client.ErrTopicNotFound):
			list = append(list, preview{Kind: "gone"})
		case err != nil:
			return nil, err
		default:
			list, read = append(list, previewOf(body)), read+len(body)
		}
	}
	return list, nil
}

func readBody(ctx context.Context, broker *client.Client, name string) ([]byte, error) {
	text, place, _ := strings.Cut(name, " ")
	id, err := client.ParseMessageID(text)
	if err != nil {
		return nil, badRequest{err}
	}
	m := &client.MessageStatus{ID: id, State: client.MessageQueued}
	var stored *client.StoredMessage
	if _, err := fmt.Sscan(place, &m.Topic, &m.Queue, &m.Offset); err == nil {
		stored = storedMessage(ctx, broker, m)
	}
	if stored == nil {
		found, err := broker.FindJob(ctx, client.JobRef{ID: id})
		if err != nil && m.Topic != "" {
			// A search by id does not reveal messages of hidden topics, but a peek says that the topic is hidden.
			if _, refusal := broker.Peek(ctx, m.Topic, 0, math.MaxUint64, 1); errors.Is(refusal, client.ErrNotAllowed) {
				err = refusal
			}
		}
		if err != nil {
			return nil, err
		}
		stored = storedMessage(ctx, broker, found)
	}
	if stored == nil {
		return nil, client.ErrMessageNotFound
	}
	body, err := stored.Body()
	if err != nil { // one damaged body must not hide the others
		return nil, client.ErrMessageNotFound
	}
	return body, nil
}

func previewOf(body []byte) preview {
	text, isText := textPrefix(body, 5*previewTextBytes) // indented JSON is mostly spaces
	if !isText {
		return preview{"binary", fmt.Sprintf("% x", body[:min(len(body), previewBinaryBytes)]), len(body)}
	}
	line := strings.Join(strings.Fields(text), " ")
	shown, _ := textPrefix([]byte(line), previewTextBytes)
	if len(shown) < len(line) || len(text) < len(body) {
		shown += "…"
	}
	return preview{"text", shown, len(body)}
}

// textPrefix returns at most limit bytes of a body without splitting a character, and whether they are text.
func textPrefix(body []byte, limit int) (prefix string, isText bool) {
	end := min(len(body), limit)
	for end < len(body) && end > limit-utf8.UTFMax && !utf8.RuneStart(body[end]) {
		end--
	}
	return string(body[:end]), utf8.Valid(body[:end]) && bytes.IndexByte(body[:end], 0) < 0
}
