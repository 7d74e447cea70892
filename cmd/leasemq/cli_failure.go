package main

import (
	"context"
	"errors"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/text/redact"
)

// failureFlag is the hidden flag with which the Python package asks for a failureLine.
const failureFlag = "report-failure"

// failureLine is the JSON with which a failed command ends its standard error. python/src/leasemq/_admin/command.py
// chooses an exception by it.
type failureLine struct {
	Kind    string `json:"failure"` // invalid, refused, unreachable, unanswered or other
	Status  string `json:"status,omitempty"`
	Message string `json:"message"`
}

// unreachableError marks the error of a command that could not connect, and so has changed nothing.
type unreachableError struct{ error }

func (e unreachableError) Unwrap() error { return e.error }

// failureOf describes the error of a command that exits with code.
func failureOf(err error, code int) failureLine {
	line := failureLine{Kind: "other", Message: redact.Text(inWords(err))}
	refused, isRefusal := errors.AsType[*client.StatusError](err)
	switch {
	case code == exitUsage:
		line.Kind = "invalid"
	case code == exitOutcomeUnknown:
		line.Kind = "unanswered"
	case isRefusal:
		line.Kind, line.Status = "refused", refused.Status.String()
	case errors.As(err, new(unreachableError)):
		line.Kind = "unreachable"
	case errors.Is(err, context.DeadlineExceeded):
		line.Kind = "unanswered"
	}
	return line
}
