// Package admin administers a broker through a [client.Client]. It has what the leasemq command does to users, clusters,
// groups, topics, schedules and single jobs, and what an application seldom needs:
//
//	err := admin.PauseGroup(ctx, c, "billing", 10*time.Minute)
//
// Unlike package client, this package may change in any release. Scripts that must last can call the leasemq command,
// whose flags and JSON output stay compatible.
//
// The errors are those of package client. If the connection is lost before the answer, a change fails with
// [client.ErrOutcomeUnknown]. The functions that list or show something are retried, and tell whether it took effect.
package admin

import (
	"context"
	"fmt"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/protocol"
)

// call performs one request. illegal is the result of validating it; if that is not nil, nothing is sent.
func call(ctx context.Context, c *client.Client, op protocol.Opcode, illegal error, request, answer protocol.Body) error {
	return clienthook.Of(c).Call(ctx, op, illegal, request, answer)
}

// refusal returns the error that the broker would return with a status.
func refusal(op protocol.Opcode, status client.Status, message string) error {
	return &client.StatusError{Op: client.Op(op), Status: status, Message: message}
}

// invalid returns the error for an invalid argument.
func invalid(op protocol.Opcode, format string, args ...any) error {
	return refusal(op, client.StatusInvalid, fmt.Sprintf(format, args...))
}
