package request

import "github.com/leasemq/leasemq/protocol"

// Handler serves one opcode.
type Handler struct {
	// Read decodes the body into o and checks what needs no state. It runs without the journal lock.
	Read func(o *Request, body []byte) error
	// Decide runs under the journal lock. It leaves the answer in o, or defers it.
	Decide func(o *Request)
	// Alone gives the request a hold of the lock to itself, because it may read or change much.
	Alone bool
}

// body is a pointer to a request body of package protocol.
type body[T any] interface {
	*T
	Decode(b []byte) error
}

// Handle returns the handler that decodes and validates a body, and passes it to decide.
func Handle[T any, P body[T]](decide func(*Request, P)) Handler {
	return Handler{
		Read: func(o *Request, b []byte) error {
			r, err := Decode[T, P](o, b)
			if err != nil {
				return err
			}
			switch v := any(r).(type) {
			case interface{ ValidateWith(features uint64) error }:
				return v.ValidateWith(o.Features)
			case interface{ Validate() error }:
				return v.Validate()
			}
			return nil
		},
		Decide: func(o *Request) { decide(o, o.Args.(P)) },
	}
}

// HandleEmpty returns the handler of a request that has no body.
func HandleEmpty(decide func(*Request)) Handler {
	return Handler{Decide: decide, Read: func(_ *Request, b []byte) error {
		if len(b) != 0 {
			return &protocol.RequestError{Status: protocol.Invalid, Message: "the request has no body"}
		}
		return nil
	}}
}

// Alone returns h with Handler.Alone set.
func Alone(h Handler) Handler {
	h.Alone = true
	return h
}

// Decode decodes the body of a request into o.Args, without validating it.
func Decode[T any, P body[T]](o *Request, b []byte) (P, error) {
	r := P(new(T))
	if err := r.Decode(b); err != nil {
		return nil, err
	}
	o.Args = r
	return r, nil
}
