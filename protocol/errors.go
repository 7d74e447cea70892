package protocol

import (
	"errors"
	"fmt"
)

// There are three kinds of errors in what a peer sends:
//
//   - FrameError: the frame is malformed. The following bytes cannot be interpreted, so the connection is closed.
//   - BodyError: the body is malformed. The end of the frame is known, so the request gets an error status.
//   - RequestError: the body is well formed, but a value is not allowed. The request gets an error status.

// FrameError describes a malformed frame. The connection ends with a GOODBYE that carries Status and Reason.
type FrameError struct {
	Status Status // BadFrame or FrameTooLarge
	Reason string
}

func (e *FrameError) Error() string { return fmt.Sprintf("%s: %s", e.Status, e.Reason) }

// BodyError describes a body that does not match its layout.
type BodyError struct {
	Status Status // Invalid, TooLarge if a limit is exceeded, or Unsupported for an unknown group rule
	Body   string // for example "POP request"
	Field  string // for example "filter tags[2] tag"
	Reason string
	Detail uint64 // the limit that was exceeded, if any

	isAfterBody bool // the body is valid, but extra bytes follow it
}

func (e *BodyError) Error() string {
	return fmt.Sprintf("%s: %s: %s: %s", e.Status, e.Body, e.Field, e.Reason)
}

// RequestError describes a well-formed request with a value that is not allowed or not supported.
type RequestError struct {
	Status  Status
	Message string
	Detail  uint64 // the limit that was exceeded, if any
	Reason  Reason
}

func (e *RequestError) Error() string { return fmt.Sprintf("%s: %s", e.Status, e.Message) }

// TemporaryError wraps a RequestError whose cause may pass, so that the client can retry.
type TemporaryError struct{ RequestError }

// Unwrap returns the RequestError.
func (e *TemporaryError) Unwrap() error { return &e.RequestError }

// Refusal returns the status and the body of the answer to a request that failed with err. An error other than a
// *FrameError, *BodyError or *RequestError gives the status INTERNAL. A *TemporaryError gives ReasonTemporary.
func Refusal(err error) (Status, ErrorBody) {
	var frame *FrameError
	var body *BodyError
	var request *RequestError
	var temporary *TemporaryError
	switch {
	case errors.As(err, &temporary):
		return temporary.Status, ErrorBody{Message: temporary.Message, Reason: ReasonTemporary, Detail: temporary.Detail}
	case errors.As(err, &request):
		return request.Status, ErrorBody{Message: request.Message, Reason: request.Reason, Detail: request.Detail}
	case errors.As(err, &body):
		return body.Status, ErrorBody{Message: body.Body + ": " + body.Field + ": " + body.Reason, Detail: body.Detail}
	case errors.As(err, &frame):
		return frame.Status, ErrorBody{Message: frame.Reason}
	}
	return Internal, ErrorBody{Message: err.Error()}
}
