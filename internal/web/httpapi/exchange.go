package httpapi

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/leasemq/leasemq/internal/text/plaintext"
)

const (
	// firstBufferBytes is the memory that a body gets before any of it has arrived.
	firstBufferBytes = 4 << 10

	// keepAliveBodyBytes is the largest unread body that is discarded before an error, to keep the connection.
	keepAliveBodyBytes = 64 << 10
	// lingerTime limits how long a larger body is discarded after the error.
	lingerTime = 5 * time.Second
)

// exchange is one request and its response.
type exchange struct {
	server *Server
	w      http.ResponseWriter
	r      *http.Request

	// These fields are set before a route's handler is called.
	awake context.Context // from Options.Awake; nil if that was not called
	login *login
	topic string
	query url.Values

	bodyRead bool
	reserved int64 // its bytes of Server.bodies
}

func (s *Server) newExchange(w http.ResponseWriter, r *http.Request) *exchange {
	return &exchange{server: s, w: w, r: r}
}

var (
	errEncoding = newError(http.StatusUnsupportedMediaType, "unsupported_encoding",
		"Content-Encoding is not supported: send the body as it is, and the broker compresses it")
	errSlowBody = newError(http.StatusRequestTimeout, "request_timeout", "the body did not arrive within 60 seconds")
	errMemory   = newError(http.StatusTooManyRequests, "busy", "other requests are using all memory for bodies")
)

// readBody reads a body of at most limit bytes. The buffer grows as data arrives, so a client cannot reserve memory by
// announcing a body. The caller must call releaseBody, also after an error.
func (x *exchange) readBody(limit int64) ([]byte, error) {
	for _, encoding := range x.r.Header["Content-Encoding"] {
		if encoding != "" && !strings.EqualFold(encoding, "identity") {
			return nil, errEncoding
		}
	}
	most := x.r.ContentLength
	if most < 0 {
		most = limit
	}
	var body []byte
	for most <= limit && int64(len(body)) <= limit {
		if len(body) == cap(body) {
			size := min(max(2*int64(cap(body)), firstBufferBytes), most+1) // the extra byte finds the end, or the excess
			if err := x.reserve(size - int64(cap(body))); err != nil {
				return nil, err
			}
			body = append(make([]byte, 0, size), body...)
		}
		n, err := x.r.Body.Read(body[len(body):cap(body)])
		body = body[:len(body)+n]
		switch {
		case err == nil, int64(len(body)) > limit:
		case err == io.EOF:
			x.bodyRead = true
			return body, nil
		case errors.Is(err, os.ErrDeadlineExceeded):
			return nil, errSlowBody
		default:
			return nil, invalid("the body cannot be read: %v", err)
		}
	}
	if limit < 1<<20 {
		return nil, tooLarge("the body is larger than %d KiB", limit>>10)
	}
	return nil, tooLarge("the body is larger than %d MiB", limit>>20)
}

// reserve takes memory from the budget for bodies.
func (x *exchange) reserve(bytes int64) error {
	if !x.server.bodies.TryAcquire(bytes) {
		return errMemory
	}
	x.reserved += bytes
	return nil
}

func (x *exchange) releaseBody() {
	x.server.bodies.Release(x.reserved)
	x.reserved = 0
}

// hold takes the memory of a response from the budget for responses. The caller must release it after writing.
func (x *exchange) hold(response []byte) *heldResponse {
	return x.server.responses.hold(connectionOf(x.r).Conn, len(response))
}

// writeHeader starts a response. contentType is empty if there is no body.
func (x *exchange) writeHeader(status int, contentType string) {
	h := x.w.Header()
	if contentType != "" {
		h.Set("Content-Type", contentType)
	}
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Cache-Control", "no-store")
	x.w.WriteHeader(status)
}

func (x *exchange) write(status int, contentType string, body []byte) {
	x.w.Header().Set("Content-Length", strconv.Itoa(len(body)))
	x.writeHeader(status, contentType)
	held := x.hold(body)
	defer held.release()
	for part := range slices.Chunk(body, progressBytes) {
		if _, err := x.w.Write(part); err != nil {
			return // the client is gone
		}
		held.noteProgress()
	}
}

const jsonType = "application/json"

func (x *exchange) writeJSON(status int, value any) { x.write(status, jsonType, encode(value)) }

// encode returns the JSON of one of the API's own types. It is one line, and ends with a newline.
func encode(value any) []byte {
	line, err := plaintext.JSONLine(value)
	if err != nil {
		panic(fmt.Sprintf("httpapi: cannot encode %T: %v", value, err))
	}
	return line
}

// fail responds with an error.
func (x *exchange) fail(err error) {
	x.server.outage.note(err, x.server.opts.HasLeader)
	e, h := x.describe(err), x.w.Header()
	if x.isEventSource() && (e.status == http.StatusTooManyRequests || e.status == http.StatusServiceUnavailable) {
		x.askToReconnect(e)
		return
	}
	switch e.status {
	case http.StatusUnauthorized:
		h.Set("WWW-Authenticate", `Basic realm="leasemq", charset="UTF-8"`)
	case http.StatusTooManyRequests, http.StatusServiceUnavailable:
		h.Set("Retry-After", strconv.FormatUint(max(e.retryAfterS, 1), 10))
	}
	if x.bodyRead || x.r.ContentLength >= 0 && x.r.ContentLength <= keepAliveBodyBytes {
		x.writeJSON(e.status, e)
		return
	}
	// Many clients read the response only after they have sent the whole body. Closing at once would reset the
	// connection, and they would never see the error.
	h.Set("Connection", "close")
	x.writeJSON(e.status, e)
	if control := http.NewResponseController(x.w); control.Flush() == nil && control.SetReadDeadline(time.Now().Add(lingerTime)) == nil {
		_, _ = io.Copy(io.Discard, x.r.Body)
	}
}
