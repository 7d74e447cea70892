package grpcapi

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/gateway/bridge"
	"github.com/leasemq/leasemq/internal/gateway/wire"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// ordinalTries is how many ordinals a change of a simple consumer tries, beginning with that of its handle.
const ordinalTries = 8

func (g *Gateway) ack(ctx context.Context, c caller, r *wire.AckRequest) (reply, error) {
	group, err := groupName(r.Group)
	if err != nil {
		return nil, err
	}
	if n := len(r.Entries); n == 0 || n > maxEntries {
		return nil, refuse(wire.Code_BAD_REQUEST, "the request has %d entries; it must have 1 to %d", n, maxEntries)
	}
	errs := make([]error, len(r.Entries))
	handles := make([]handle, len(r.Entries))
	byConsumer := map[string][]int{}
	for i, entry := range r.Entries {
		if handles[i], errs[i] = parseHandle(entry.Handle); errs[i] == nil {
			byConsumer[handles[i].consumer] = append(byConsumer[handles[i].consumer], i)
		}
	}
	for id, indexes := range byConsumer {
		entries := make([]client.AckEntry, len(indexes))
		for j, i := range indexes {
			entries[j].Receipt = handles[i].receipt
		}
		var results []client.SettleResult
		err := g.withSession(ctx, c, group, id, func(s *client.Session) (err error) {
			if results, err = s.AckReceipts(ctx, entries); s.Err() != nil {
				return err
			}
			return nil // each entry has its own result
		})
		for j, i := range indexes {
			if errs[i] = err; err == nil {
				errs[i] = results[j].Err
			}
		}
	}
	answer := new(wire.AckReply)
	for i, entry := range r.Entries {
		status := statusOf(handleError(errs[i]))
		answer.Status = combine(answer.Status, status)
		answer.Entries = append(answer.Entries,
			&wire.AckReply_Entry{Id: entry.Id, Handle: entry.Handle, Status: status})
		if errs[i] == nil {
			g.Metrics.Acked.Inc()
			g.noteSettled(c, group, handles[i])
		}
	}
	return answer, nil
}

// handleError reports a deleted topic or group as an invalid handle, so that push consumers stop repeating the call.
func handleError(err error) error {
	if errors.Is(err, client.ErrTopicNotFound) || errors.Is(err, client.ErrGroupNotFound) {
		return refuse(wire.Code_BAD_HANDLE, "%v", err)
	}
	return err
}

// change renews the lease of a simple consumer. From a push consumer, it means that the listener has failed.
func (g *Gateway) change(ctx context.Context, c caller, r *wire.ChangeRequest) (reply, error) {
	h, err := parseHandle(r.Handle)
	if err != nil {
		return nil, err
	}
	x := client.Change{Cause: client.CauseRenew, Invisible: r.Lease.AsDuration()}
	switch {
	case r.Postpone:
		x.Cause = client.CausePostponed
	case h.push: // the group's back-off decides: the Node.js client asks for a thousandth of the announced delay
		x = client.Change{Cause: client.CauseFailed, Reason: "the listener of a RocketMQ push consumer failed"}
	}
	if longest := bridge.Milliseconds(uint32(protocol.MaxInvisibleMs)); x.Invisible < 0 || x.Invisible > longest {
		return nil, refuse(wire.Code_BAD_LEASE, "the invisible duration is %v; it must be 0 to %v",
			x.Invisible, longest)
	}
	err = g.changeLease(ctx, c, r.Group, &h, x)
	if errors.Is(err, client.ErrInvalid) {
		return nil, refuse(wire.Code_BAD_LEASE, "%v", err)
	}
	return &wire.ChangeReply{Status: statusOK, Handle: h.String()}, err
}

func (g *Gateway) deadLetter(ctx context.Context, c caller, r *wire.DeadLetterRequest) (reply, error) {
	h, err := parseHandle(r.Handle)
	if err != nil {
		return nil, err
	}
	reason := fmt.Sprintf("a RocketMQ consumer gave up after %d attempts", r.Attempt)
	err = g.changeLease(ctx, c, r.Group, &h, client.Change{Cause: client.CauseReject, Reason: reason})
	if err != nil && codeOf(err) == wire.Code_BAD_HANDLE {
		// Clients repeat this call forever on any error, and block their message group meanwhile. The lease is gone,
		// so the message is done or will be delivered again.
		err = nil
	}
	return replyOK, err
}

// changeLease changes the lease of h and advances its ordinal. The ordinal may be used up: by the gateway's own
// renewals (see pushedReply), or by a change whose reply the client did not get. The broker then refuses the change, or
// takes it for a repetition and reports the time that is left of the earlier one.
func (g *Gateway) changeLease(ctx context.Context, c caller, name *wire.Name, h *handle, x client.Change) error {
	group, err := groupName(name)
	if err != nil {
		return err
	}
	renews := x.Cause == client.CauseRenew && x.Invisible > 0
	want := max(x.Invisible, protocol.MinInvisibleMs*time.Millisecond)
	tries := uint32(ordinalTries)
	if h.push { // the handle does not say how often the gateway has renewed the lease
		tries = lease.MaxOrdinal
	}
	return handleError(g.withSession(ctx, c, group, h.consumer, func(s *client.Session) error {
		for try := range tries {
			x.Receipt, x.Ordinal = h.receipt, h.ordinal+try
			results, err := s.ChangeInvisible(ctx, []client.Change{x})
			if e, ok := errors.AsType[*client.StatusError](err); ok && e.Reason == client.ReasonOrdinal {
				continue
			}
			if err != nil {
				return err
			}
			if !renews || (results[0].Remaining-want).Abs() < time.Millisecond {
				h.ordinal = x.Ordinal + 1
				g.noteSettled(c, group, *h)
				return nil
			}
		}
		return refuse(wire.Code_BAD_HANDLE, "the receipt handle is outdated: use the one that the last change returned")
	}))
}

// noteSettled stops the renewals of a lease that a push consumer has ended.
func (g *Gateway) noteSettled(c caller, group string, h handle) {
	if !h.push {
		return
	}
	if x := g.consumers.find(consumerKey{c.Upstream, group, h.consumer}); x != nil {
		x.pushed.noteSettled(h.receipt)
	}
}
