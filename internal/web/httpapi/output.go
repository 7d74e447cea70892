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
	// probeTime is how long the reset of a closed connection usually takes to arrive.
	probeTime = 100 * time.Millisecond

	streamType = "text/event-stream; charset=utf-8"
	// endSuffix marks the id of the event "end", so that a request that resumes after it can be recognized.
	endSuffix = "-end"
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

	resumedID string // the valid Last-Event-ID of the request; empty after the first event
}

// followOutput streams a job's output until the job ends. After any failure, it closes the stream without the event
// "end". The caller then reconnects, and gets either the rest or an error with a status.
func (x *exchange) followOutput() error {
	job, err := x.job()
	if err != nil {
		return err
	}
	s := &stream{exchange: x, control: http.NewResponseController(x.w)}
	lastID := x.r.Header.Get("Last-Event-ID")
	if s.sent, err = parseEventID(lastID); err != nil {
		return err
	}
	if strings.HasSuffix(lastID, endSuffix) {
		x.writeHeader(http.StatusNoContent, "") // an EventSource stops reconnecting
		return nil
	}
	s.resumedID = lastID
	view, err := x.readJob(job)
	if err != nil {
		return err
	}
	job.Group = view.Group // another group may begin to read the topic meanwhile

	x.w.Header().Set("X-Accel-Buffering", "no") // nginx would hold the events back
	x.writeHeader(http.StatusOK, streamType)
	if x.r.Method != http.MethodHead {
		s.run(job)
	}
	return nil
}

// isEventSource reports whether the request comes from a client that gives up for good at any status but 200.
func (x *exchange) isEventSource() bool {
	return x.r.Method == http.MethodGet && strings.HasSuffix(x.r.URL.Path, "/output") &&
		strings.Contains(x.r.Header.Get("Accept"), "text/event-stream")
}

// askToReconnect reports a temporary error as a stream without events. It has no empty line, at which some clients
// would forget the id of their last event.
func (x *exchange) askToReconnect(e apiError) {
	x.write(http.StatusOK, streamType, fmt.Appendf(nil, ": %s\nretry: %d\n", e.Code, 1000*max(e.retryAfterS, 1)))
}

// run writes events and comments until the job has ended, the caller is gone, or the broker is not available.
func (s *stream) run(job client.JobRef) {
	ctx, cancel := s.server.untilShutdown(s.r.Context())
	defer cancel()
	if !s.follow(ctx, job, keepAliveEvery) || s.server.stopping.Err() != nil {
		return
	}
	// The caller has closed either the connection or only its sending side. If it has closed the connection, a
	// comment makes it reset that, and a later write fails.
	ctx, cancel = s.server.untilShutdown(context.Background())
	defer cancel()
	s.writeComment()
	s.follow(ctx, job, probeTime)
}

// follow writes events, and comments at intervals that double from first to keepAliveEvery. It reports whether it has
// stopped because ctx has ended.
func (s *stream) follow(ctx context.Context, job client.JobRef, first time.Duration) (interrupted bool) {
	for offline, period := false, first; s.control.Flush() == nil; period = min(2*period, keepAliveEvery) {
		err := s.followFor(ctx, job, period)
		wasOffline := offline
		offline = errors.Is(err, client.ErrNotConnected)
		// An election is over long before the next comment. If there is still no leader, another node may have one.
		if !errors.Is(err, context.DeadlineExceeded) || offline && wasOffline {
			return err != nil && ctx.Err() != nil
		}
		s.writeComment()
	}
	return false
}

// writeComment writes a comment and an empty line. At that line, a client takes the latest id of this connection as its
// last event id, even if there is none. A resumed stream therefore repeats the caller's id until its first event.
func (s *stream) writeComment() {
	id := ""
	if s.resumedID != "" {
		id = "id: " + s.resumedID + "\n"
	}
	_, _ = io.WriteString(s.w, ": keep-alive\n"+id+"\n") // the next Flush reports an error
}

// followFor writes events for a period. It returns nil after the event "end".
func (s *stream) followFor(ctx context.Context, job client.JobRef, period time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, period)
	defer cancel()
	from := s.sent
	from.Offset += uint32(len(s.partial))
	end, err := s.login.client.FollowFrom(ctx, job, from, s.writeChunk)
	if err != nil && !errors.Is(err, client.ErrResultLost) {
		return err
	}
	s.writePartial()
	data := encode(messagejson.EndOf(&end, err))
	defer s.hold(data).release()
	s.writeEvent("end", data)
	return nil
}

func (s *stream) writeChunk(chunk client.Chunk) error {
	held := s.hold(chunk.Data)
	defer held.release()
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
		held.noteProgress()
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
	s.resumedID = ""
	suffix := ""
	if name == "end" {
		suffix = endSuffix
	}
	_, _ = fmt.Fprintf(s.w, "event: %s\nid: %d-%d%s\ndata: %s\n", name, s.sent.Token, s.sent.Offset, suffix, data)
}

// parseEventID returns the position in the id of an event, or the beginning if id is empty.
func parseEventID(id string) (client.OutputPosition, error) {
	if id == "" {
		return client.OutputPosition{}, nil
	}
	left, right, _ := strings.Cut(strings.TrimSuffix(id, endSuffix), "-")
	token, tokenErr := strconv.ParseUint(left, 10, 64)
	offset, offsetErr := strconv.ParseUint(right, 10, 32)
	if tokenErr != nil || offsetErr != nil || offset > protocol.MaxOutputBytes {
		return client.OutputPosition{}, invalid("the header Last-Event-ID must be the id of an event of this stream")
	}
	return client.OutputPosition{Token: token, Offset: uint32(offset)}, nil
}
