package httpapi

import (
	"context"
	"errors"
	"fmt"
	"net/http"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/protocol"
)

// The unique key of a replacing send names the job, so it cannot also identify the request. The header Idempotency-Key
// does that instead. It becomes the id of a producer with one message, whose repetition every node recognizes.

var errReplacedLongAgo = newError(http.StatusUnprocessableEntity, "key_reused",
	"a request with this "+idempotencyHeader+" was stored earlier, and its answer is no longer known")

// keyToReplace is uniqueKey for a send with the parameter replace.
func (x *exchange) keyToReplace() (string, error) {
	key, requestKeys := x.query.Get("unique_key"), x.r.Header[idempotencyHeader]
	switch {
	case key == "":
		return "", invalid("the parameter replace needs the parameter unique_key")
	case len(requestKeys) == 0:
		return key, nil
	case len(requestKeys) > 1, unquote(requestKeys[0]) == "", unquote(requestKeys[0]) == key:
		return "", invalid("with replace, one %s identifies the request, so it cannot be empty or equal unique_key", idempotencyHeader)
	}
	return key, nil
}

// replaceOnce sends m, unless a request with the same Idempotency-Key has stored it. It then returns that result.
func (x *exchange) replaceOnce(ctx context.Context, m *client.Message) (client.SendResult, error) {
	user, _, _ := x.r.BasicAuth()
	key := fmt.Sprintf("%x %x %x %x", user, m.Topic, m.UniqueKey, unquote(x.r.Header.Get(idempotencyHeader)))
	create, _ := x.boolean("create") // exchange.producer has checked it
	options := client.ProducerOptions{Create: create, IdempotencyKey: key}
	result, err := x.login.client.Producer(options).Send(ctx, m)
	if refusal, ok := errors.AsType[*client.StatusError](err); ok && refusal.Status == protocol.SeqTooOld {
		return result, errReplacedLongAgo
	}
	return result, err
}
