package httpapi

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"net/http"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/clienthook"
)

// The unique key of a replacing send names the job, so it cannot also identify the request. The header Idempotency-Key
// does that instead. It selects the id of a producer for this one request, whose repetition every node recognizes.

var errReplacedLongAgo = newError(http.StatusUnprocessableEntity, "key_reused",
	"a request with this "+idempotencyHeader+" was handled earlier, and its answer is no longer known")

// keyToReplace is uniqueKey for a send with the parameter replace.
func (x *exchange) keyToReplace() (string, error) {
	key := x.query.Get("unique_key")
	if key == "" {
		return "", invalid("the parameter replace needs the parameter unique_key")
	}
	return key, nil
}

// replaceOnce sends the messages of a request with an Idempotency-Key. A message that an earlier try has stored gets
// the result of that try. An error means that the request is invalid, and that nothing was sent.
func (x *exchange) replaceOnce(ctx context.Context, messages ...*client.Message) ([]client.SendResult, error) {
	requestKeys := x.r.Header[idempotencyHeader]
	requestKey := unquote(requestKeys[0])
	for _, m := range messages {
		switch {
		case !m.Replace:
			return nil, invalid("a batch can have an %s only if all its lines have replace: give each line its own unique_key",
				idempotencyHeader)
		case len(requestKeys) > 1, requestKey == "", requestKey == m.UniqueKey:
			return nil, invalid("with replace, one %s identifies the request, so it cannot be empty or equal unique_key",
				idempotencyHeader)
		}
	}
	create, _ := x.boolean("create") // exchange.producer has checked it
	producer := x.login.client.Producer(client.ProducerOptions{Create: create, Compression: x.server.opts.Compression})
	clienthook.Of(producer).SetID(x.producerID(requestKey, messages))
	results, _ := producer.SendBatch(ctx, x.topic, messages) // each result has its own error
	for i := range results {
		if refusal, ok := errors.AsType[*client.StatusError](results[i].Err); ok && refusal.Status == client.StatusSeqTooOld {
			results[i].Err = errReplacedLongAgo
		}
	}
	return results, nil
}

// producerID returns the same id for each try of a request, and must do so in all releases. It covers the contents, so
// that a caller that reuses a key does not lose an edit. It omits the delays and the properties, such as a trace context,
// which a caller may compute again for each try.
func (x *exchange) producerID(requestKey string, messages []*client.Message) uint64 {
	user, _, _ := x.r.BasicAuth()
	hash := sha256.New()
	fmt.Fprintf(hash, "%x %x %x", user, x.topic, requestKey)
	for _, m := range messages {
		fmt.Fprintf(hash, " %x %x %x %x %d %x", m.UniqueKey, m.Tag, m.Key, m.OrderKey, m.Priority, sha256.Sum256(m.Body))
	}
	return max(binary.LittleEndian.Uint64(hash.Sum(nil)), 1)
}
