// Package request defines a request as the broker's packages pass it around, and what a handler may know of the client
// that sent it. Handlers never see a connection.
package request

import (
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/internal/state/access"
	"github.com/leasemq/leasemq/internal/storage/actionlog"
	"github.com/leasemq/leasemq/protocol"
)

// Client is the sender of a request. Package front implements it for a connection.
type Client interface {
	// Gone reports whether the client has disconnected. Any goroutine may call it.
	Gone() bool
	// Local reports whether the client runs on the broker's machine.
	Local() bool
	// Login returns the client's current log-in, for work that continues later.
	Login() Login
	// NewAction returns an entry for the action log that names the client.
	NewAction(name string) *actionlog.Entry
	// Touch records a sign of life of a session, and that the client wants the session's pushes.
	Touch(session uint64)
	// MaxAnswerBytes is how many bytes of messages the next answer should have at most.
	MaxAnswerBytes() int
	// Defer has a worker compute the answer to r.
	Defer(r *Request, job Job)
	// Abort disconnects the client after a panic in a worker. Any goroutine may call it.
	Abort(panicked any)
}

// Login is a client's log-in at one moment. Any goroutine may use it.
type Login interface {
	// UserID returns the id of the user, or 0 for a client that was not logged in.
	UserID() uint32
	// Check returns the refusal of a request if the log-in is no longer valid or lacks the right, or nil.
	Check(Right) error
	// PasswordChanged reports whether the user's password was set after the log-in.
	PasswordChanged() bool
}

// Job is the part of a request that may wait for the disk.
type Job struct {
	Workers *Workers
	// Lane is as for Workers.AddInLane.
	Lane uint32
	// Bytes is the expected size of a large answer. It counts as unread output from the start.
	Bytes int
	// Unlimited exempts the job from protocol.MaxLookups, and runs it even if the client has disconnected.
	Unlimited bool
	// LogAtOnce logs the action when Answer returns, for a job that may end the event loops before its answer leaves.
	LogAtOnce bool
	// Prepare, if set, runs first, and must not panic. If it returns false, the worker turns to other jobs, and Answer
	// runs after resume was called.
	Prepare func(resume func()) (ready bool)
	// Answer runs without the journal lock. A nil body gives an empty answer. A *protocol.RequestError becomes the
	// refusal; any other error becomes UNREADABLE.
	Answer func() (protocol.Body, error)
}

// Call identifies a request from its frame until its answer has left. It is copied along with an answer that waits.
type Call struct {
	Code     protocol.Opcode
	ID       uint64           // on its connection
	Size     int              // bytes of its frame
	Began    time.Duration    // monotonic time at which it was read
	Round    uint64           // in a cluster, the round that must be confirmed before the answer leaves
	Action   *actionlog.Entry // its entry in the action log; nil if it has none or was logged
	InFlight *atomic.Int64    // its user's count of open requests, if it is counted there
}

// AppendAnswer appends the frame that answers the request. A nil body is empty.
func (c *Call) AppendAnswer(dst []byte, status protocol.Status, body protocol.Body) []byte {
	at := len(dst)
	dst = protocol.BeginFrame(dst, protocol.Header{Opcode: c.Code, Flags: protocol.FlagAnswer, Status: status, RequestID: c.ID})
	if body != nil {
		dst = body.Append(dst)
	}
	protocol.EndFrame(dst, at)
	return dst
}

// EndInFlight removes the request from its user's count of open requests.
func (c *Call) EndInFlight() {
	if c.InFlight != nil {
		c.InFlight.Add(-1)
		c.InFlight = nil
	}
}

// Request is one request while it is decoded and decided. It is reused afterwards, so a Job must not refer to it.
type Request struct {
	Call
	Client     Client
	Features   uint64       // that the client and the broker have agreed on
	Version    uint8        // of the protocol, on which they have agreed
	User       *access.User // nil if the broker has no users
	Create     bool         // a missing topic or group may be created
	Reserved   int          // bytes of the log's buffer that were promised to it
	SpareBytes int          // the unused part of Reserved that Handler.SpareLogBytes has asked for
	Args       any          // the decoded body

	// CreateDenied is set if the client asked for Create, but its user lacks the right.
	CreateDenied bool

	// These let the front check the user's access again if users change before the request is decided.
	Needs        Right
	NamedSession uint64
	UserChanges  uint64

	// The answer.
	Status   protocol.Status
	Why      protocol.ErrorBody // if Status is not OK
	Body     []byte             // if Status is OK
	Gate     uint64             // log position that must be stable before the answer leaves
	Deferred bool               // a worker or a waiting pop answers later
}

// Refuse makes a refusal the answer.
func (o *Request) Refuse(s protocol.Status, detail uint64, message string) {
	o.Status, o.Why = s, protocol.ErrorBody{Message: message, Detail: detail}
}

// RefuseBecause is like Refuse for a refusal with a reason, which it omits if the client's version does not have it.
func (o *Request) RefuseBecause(s protocol.Status, reason protocol.Reason, message string) {
	o.Status, o.Why = s, protocol.ErrorBody{Message: message, Reason: reason.Known(o.Version)}
}

// Refused makes err the answer and returns true, unless err is nil.
func (o *Request) Refused(err error) bool {
	if err != nil {
		o.Status, o.Why = protocol.Refusal(err)
	}
	return err != nil
}

// Refusal returns a refusal as an error.
func Refusal(s protocol.Status, detail uint64, message string) *protocol.RequestError {
	return &protocol.RequestError{Status: s, Message: message, Detail: detail}
}

// ErrorOf returns a refusal as an error, or nil if status is OK.
func ErrorOf(status protocol.Status, why protocol.ErrorBody) error {
	if status == protocol.OK {
		return nil
	}
	return Refusal(status, why.Detail, why.Message)
}

// Reply makes body the answer.
func (o *Request) Reply(body protocol.Body) { o.Body = body.Append(o.Body[:0]) }

// Lookup has one of workers compute the answer: see Job.
func (o *Request) Lookup(workers *Workers, answer func() (protocol.Body, error)) {
	o.Client.Defer(o, Job{Workers: workers, Answer: answer})
}

// Push is a frame for the clients of one session that answers no request.
type Push struct {
	Session uint64
	Body    protocol.Body
}
