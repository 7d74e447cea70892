package httpapi

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/admin/messagejson"
	"github.com/leasemq/leasemq/protocol"
)

const (
	// keepAliveEvery is the time between two comments, which keep proxies from closing a silent stream.
	keepAliveEvery = 15 * time.Second
	// maxEventBytes is the most output in one event.
	maxEventBytes = 16 << 10
)

// outputEvent is the data of the event "output".
type outputEvent struct {
	Text       string `json:"text,omitempty"`
	TextBase64 []byte `json:"text_base64,omitempty"`
}

// stream writes the output of a job as server-sent events.
type stream struct {
	*exchange
	control *http.ResponseController
	sent    client.OutputPosition // the end of the output that the caller has
	partial []byte                // the bytes after sent, which begin a UTF-8 character
	cut     bool                  // the caller knows that the output of the attempt sent.Token is cut
}

// followOutput streams a job's output until the job ends. After any failure, it closes the stream without the event
// "end". The caller then reconnects, and gets either the rest or an error with a status.
func (x *exchange) followOutput() error {
	job, err := x.job()
	if err != nil {
		return err
	}
	s := &stream{exchange: x, control: http.NewResponseController(x.w)}
	if s.sent, err = parseEventID(x.r.Header.Get("Last-Event-ID")); err != nil {
		return err
	}
	view, err := x.readJob(job)
	if err != nil {
		return err
	}
	job.Group = view.Group // another group may begin to read the topic meanwhile

	x.w.Header().Set("X-Accel-Buffering", "no") // nginx would hold the events back
	x.writeHeader(http.StatusOK, "text/event-stream")
	ctx, cancel := x.server.untilShutdown(x.r.Context())
	defer cancel()
	for offline := false; s.control.Flush() == nil; {
		err := s.followUntilKeepAlive(ctx, job)
		wasOffline := offline
		offline = errors.Is(err, client.ErrNotConnected)
		// An election is over long before the next comment. If there is still no leader, another node may have one.
		if !errors.Is(err, context.DeadlineExceeded) || offline && wasOffline {
			break
		}
		_, _ = io.WriteString(x.w, ": keep-alive\n\n") // Flush reports an error
	}
	return nil
}

// followUntilKeepAlive writes events for keepAliveEvery. It returns nil after the event "end".
func (s *stream) followUntilKeepAlive(ctx context.Context, job client.JobRef) error {
	ctx, cancel := context.WithTimeout(ctx, keepAliveEvery)
	defer cancel()
	from := s.sent
	from.Offset += uint32(len(s.partial))
	end, err := s.login.client.FollowFrom(ctx, job, from, s.writeChunk)
	lost := errors.Is(err, client.ErrResultLost)
	if err != nil && !lost {
		return err
	}
	s.writePartial()
	data := encode(messagejson.EndOf(&end, lost))
	release, err := s.hold(data)
	if err != nil {
		return err
	}
	defer release()
	s.writeEvent("end", data)
	return nil
}

func (s *stream) writeChunk(chunk client.Chunk) error {
	release, err := s.hold(chunk.Data)
	if err != nil {
		return err
	}
	defer release()
	if s.sent.Token != chunk.Start.Token {
		s.sent, s.partial, s.cut = chunk.Start, nil, false
	}
	if chunk.Restarted {
		s.writeEvent("restart", encode(struct{}{}))
	}
	data := chunk.Data
	if len(s.partial) > 0 {
		data = append(s.partial, data...)
	}
	for {
		n := messagejson.WholeCharacters(data[:min(len(data), maxEventBytes)])
		if n == 0 {
			break
		}
		s.writeOutput(data[:n])
		data = data[n:]
	}
	s.partial = append([]byte(nil), data...) // a copy, so that the chunk can be freed
	if chunk.Cut && !s.cut {
		s.writePartial()
		s.writeEvent("cut", encode(struct{}{}))
		s.cut = true
	}
	return s.control.Flush()
}

// writePartial writes the start of a character that no further output will complete.
func (s *stream) writePartial() {
	if len(s.partial) > 0 {
		s.writeOutput(s.partial)
		s.partial = nil
	}
}

func (s *stream) writeOutput(data []byte) {
	var event outputEvent
	event.Text, event.TextBase64 = messagejson.Text(string(data))
	s.sent.Offset += uint32(len(data))
	s.writeEvent("output", encode(event))
}

// writeEvent writes an event whose data comes from encode, and so is a single line. The next Flush reports an error.
func (s *stream) writeEvent(name string, data []byte) {
	_, _ = fmt.Fprintf(s.w, "event: %s\nid: %d-%d\ndata: %s\n", name, s.sent.Token, s.sent.Offset, data)
}

// parseEventID returns the position in the id of an event, or the beginning if id is empty.
func parseEventID(id string) (client.OutputPosition, error) {
	if id == "" {
		return client.OutputPosition{}, nil
	}
	left, right, _ := strings.Cut(id, "-")
	token, tokenErr := strconv.ParseUint(left, 10, 64)
	offset, offsetErr := strconv.ParseUint(right, 10, 32)
	if tokenErr != nil || offsetErr != nil || offset > protocol.MaxOutputBytes {
		return client.OutputPosition{}, invalid("the header Last-Event-ID must be the id of an event of this stream")
	}
	return client.OutputPosition{Token: token, Offset: uint32(offset)}, nil
}
