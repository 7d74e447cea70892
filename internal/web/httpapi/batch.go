package httpapi

import (
	"bytes"
	"io"
	"net/http"
	"slices"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/admin/messagefile"
	"github.com/leasemq/leasemq/internal/system/plumbing"
)

const (
	maxBatchBytes    = 8 << 20
	maxBatchMessages = 4096
	// maxParsers limits the batches that are parsed at once, because decoding JSON needs several times its size.
	maxParsers = 2
)

// batchAnswer has a result for each message of a batch, in the order of the lines.
type batchAnswer struct {
	Failed  int          `json:"failed"` // the number of results with an error
	Results []lineResult `json:"results"`
}

type lineResult struct {
	Line int `json:"line"`
	*sent
	Error *apiError `json:"error,omitempty"`
}

// sendBatch stores the messages in a body of JSON lines. If all of them fail in the same way, that is the request's
// error, so that callers handle a missing right or a missing leader as they do for a single message.
func (x *exchange) sendBatch() error {
	results, lines, err := x.storeBatch()
	if err != nil {
		return err
	}
	answer := batchAnswer{Results: make([]lineResult, len(results))}
	for i := range results {
		answer.Results[i].Line = lines[i]
		if err := results[i].Err; err != nil {
			answer.Results[i].Error = new(x.describe(err))
			answer.Failed++
		} else {
			answer.Results[i].sent = sentOf(&results[i])
		}
	}
	differs := func(r lineResult) bool {
		return r.Error.Code != answer.Results[0].Error.Code || r.Error.Shard != answer.Results[0].Error.Shard
	}
	if answer.Failed == len(results) && !slices.ContainsFunc(answer.Results, differs) {
		return results[0].Err
	}
	x.writeJSON(http.StatusOK, answer)
	return nil
}

// storeBatch reads and sends the batch. It returns the result and the line number of each message.
func (x *exchange) storeBatch() (results []client.SendResult, lines []int, err error) {
	producer, err := x.producer()
	if err != nil {
		return nil, nil, err
	}
	defer x.releaseBody()
	body, err := x.readBody(maxBatchBytes)
	if err != nil {
		return nil, nil, err
	}
	ctx, cancel := x.brokerContext()
	defer cancel()
	if x.server.parsers.Acquire(ctx, 1) != nil {
		return nil, nil, errMemory
	}
	messages, lines, err := parseBatch(body, x.topic)
	x.server.parsers.Release(1)
	if err != nil {
		return nil, nil, err
	}
	trace := x.traceContext()
	for _, m := range messages {
		trace.AddTo(m)
	}
	if x.r.Header[idempotencyHeader] != nil {
		results, err = x.replaceOnce(ctx, messages...)
		return results, lines, err
	}
	results, _ = producer.SendBatch(ctx, x.topic, messages) // each result has its own error
	return results, lines, nil
}

// parseBatch parses all lines before any is sent, so that a malformed line stores nothing.
func parseBatch(body []byte, topic string) (messages []*client.Message, lines []int, err error) {
	r, err := messagefile.New(bytes.NewReader(body),
		messagefile.Options{Format: "jsonl", Topic: topic, Duration: parseDuration, Moment: parseTime, WithoutFlags: true})
	if err != nil {
		return nil, nil, invalid("%.500s", err)
	}
	for {
		m, line, err := r.Next()
		switch {
		case err == io.EOF && len(messages) == 0:
			return nil, nil, invalid(`the batch is empty: it needs lines like {"body":"hello"}`)
		case err == io.EOF:
			return messages, lines, nil
		case err != nil:
			return nil, nil, invalid("%.500s", err)
		case len(messages) == maxBatchMessages:
			return nil, nil, tooLarge("a batch may have at most %d messages", maxBatchMessages)
		case !plumbing.HasRoomFor(m):
			return nil, nil, tooLarge("line %d: the message has too many or too large properties", line)
		}
		m.Body = bytes.Clone(m.Body) // the reader may reuse it
		messages, lines = append(messages, m), append(lines, line)
	}
}
