package gateway

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/gateway/wire"
	"github.com/leasemq/leasemq/protocol"
)

const (
	// defaultWait is the long-polling time of a client that has named none.
	defaultWait = 20 * time.Second
	maxWait     = protocol.MaxAwaitMs * time.Millisecond
	// popWait limits how long one pop waits. A waiting pop cannot be cancelled, and abandoning it could strand its
	// messages. So a long poll is a series of pops, which ends early if the client leaves or the gateway shuts down.
	popWait = 2 * time.Second
	// extendDelay lets gRPC write the end of a reply before the leases of its messages are extended.
	extendDelay = 20 * time.Millisecond
)

var errNotReading = status.Error(codes.ResourceExhausted, "the client does not read its stream")

// receiver serves one receive call.
//
// A gateway can be killed between a pop and its reply. The client's session then holds messages that the client never
// saw, until their leases end. A simple consumer has chosen that time itself. A push consumer gets the longest lease
// that the group allows, so it gets it in two steps: the pop asks for the group's default length, and the lease is
// extended once the reply has been written.
type receiver struct {
	g        *Gateway
	consumer *consumer // nil until the request has been checked
	push     bool
	lease    time.Duration // that the client is to get
	pop      client.PopOptions

	deliveries []*client.Delivery
	messages   []*wire.Message
	poppedAt   time.Time
}

func (g *Gateway) receive(_ any, stream grpc.ServerStream) error {
	began := time.Now()
	request := new(wire.ReceiveRequest)
	if err := stream.RecvMsg(request); err != nil {
		return err
	}
	r := &receiver{g: g, push: request.Push}
	result := statusOf(r.take(stream.Context(), request))
	g.metrics.observe("ReceiveMessage", result, began)
	err := r.write(stream, result)
	switch {
	case r.consumer == nil:
	case len(r.deliveries) == 0 || err == nil && r.pop.Invisible == r.lease:
		g.consumers.release(r.consumer)
	default:
		g.background.Go(func() { r.finish(err == nil) })
	}
	return err
}

// take checks the request and waits for messages.
func (r *receiver) take(ctx context.Context, request *wire.ReceiveRequest) error {
	c, err := r.g.authenticate(ctx)
	if err != nil {
		return err
	}
	group, err := groupName(request.Group)
	if err != nil {
		return err
	}
	r.pop = client.PopOptions{Max: min(max(int(request.Max), 1), protocol.MaxPopMessages), Create: r.g.opts.Create}
	if r.pop.Topic, err = topicName(request.Queue.GetTopic()); err != nil {
		return err
	}
	if r.pop.FilterTags, err = parseFilter(request.Filter); err != nil {
		return err
	}
	r.consumer = r.g.consumers.acquire(c, group, c.id)
	wait := r.waitOf(request)
	limit := timeLeft(ctx, wait+callTimeout)
	until := time.Now().Add(min(wait, limit-min(limit/4, time.Second)))
	work, cancel := context.WithTimeout(r.g.running, limit)
	defer cancel()

	rules, err := c.rules(work, group)
	if err != nil {
		return err
	}
	if err := r.chooseLease(request, rules); err != nil {
		return err
	}
	err = r.g.consumers.use(work, r.consumer, func(s *client.Session) error {
		for {
			if _, err := r.g.authenticate(ctx); err != nil { // the key may have been removed during a long poll
				return err
			}
			more, err := r.popOnce(work, s, rules, until)
			switch {
			case err != nil || len(r.deliveries) > 0:
				return err
			case !more || ctx.Err() != nil || r.g.serving.Err() != nil:
				return errNoMessage
			}
		}
	})
	switch {
	case errors.Is(err, errTerminated):
		return errNoMessage
	case brokerStatus(err) == protocol.FilterConflict:
		return fmt.Errorf("%w; to change the group's tags, run: leasemq group filter %s", err, group)
	}
	return err
}

func (r *receiver) waitOf(request *wire.ReceiveRequest) time.Duration {
	wait := request.Wait.AsDuration()
	if request.Wait == nil {
		r.g.consumers.update(func() { wait = r.consumer.wait })
		if wait == 0 {
			wait = defaultWait
		}
	}
	return min(max(wait, 0), maxWait)
}

// popOnce adds the messages of one pop to the reply, and reports whether another pop is worthwhile.
func (r *receiver) popOnce(ctx context.Context, s *client.Session, rules *client.GroupRules,
	until time.Time) (more bool, err error) {
	began := time.Now()
	r.pop.Await = min(max(until.Sub(began), 0), popWait)
	batch, err := s.Pop(ctx, r.pop)
	if err != nil {
		return false, err
	}
	r.poppedAt = time.Now()
	var rejects []client.Change
	for _, d := range batch.Deliveries {
		if err := r.accept(d, rules); err != nil {
			rejects = append(rejects, client.Change{Delivery: d, Cause: client.CauseReject, Reason: err.Error()})
		}
	}
	if len(rejects) > 0 {
		s.ChangeInvisible(ctx, rejects) // if this fails, the messages are rejected when their leases have expired
		return true, nil
	}
	// A broker that is shutting down answers early, which must not start a busy loop.
	return r.pop.Await == popWait && r.poppedAt.Sub(began) > popWait/2, nil
}

func (r *receiver) chooseLease(request *wire.ReceiveRequest, rules *client.GroupRules) error {
	longest := milliseconds(rules.MaxInvisibleMs)
	if rules.MaxTotalMs > 0 {
		longest = min(longest, milliseconds(rules.MaxTotalMs))
	}
	if r.lease = request.Lease.AsDuration(); r.push {
		r.lease = longest // the end of the session ends it if the consumer dies
	}
	if r.lease <= 0 || r.lease > longest {
		return refuse(wire.Code_BAD_LEASE, "the invisible duration is %v; it must be positive and at most %v",
			r.lease, longest)
	}
	r.pop.Invisible = r.lease
	usual := milliseconds(rules.InvisibleMs)
	if r.push && usual < r.lease && rules.MaxRenewals > 0 {
		r.pop.Invisible = usual
	}
	return nil
}

// accept adds a delivery to the reply, or returns why it must become a dead letter.
func (r *receiver) accept(d *client.Delivery, rules *client.GroupRules) error {
	if limit := maxAttempts(rules); d.Attempt > limit {
		return fmt.Errorf("delivered %d times without an ack", limit)
	}
	m, err := toClient(&d.StoredMessage)
	if err != nil {
		return err
	}
	if m.Header.Kind == wire.Kind_TRANSACTIONAL && time.Since(d.BornAt) > transactionDelay-24*time.Hour {
		return errors.New("the transaction was still open after a year")
	}
	if m.Header.Kind == wire.Kind_FIFO && !rules.Ordered {
		r.consumer.upstream.warnAboutOrder(r.consumer.group)
	}
	m.Header.Handle = new(handle{r.push, 1, d.Receipt, r.consumer.id}.String())
	m.Header.Attempt, m.Header.Lease = new(int32(d.Attempt)), durationpb.New(r.lease)
	r.deliveries, r.messages = append(r.deliveries, d), append(r.messages, m)
	return nil
}

// maxAttempts returns the limit on deliveries of a message. RocketMQ counts every delivery, however it ended.
func maxAttempts(rules *client.GroupRules) int {
	if rules.MaxFailures == 0 || rules.MaxFailures == math.MaxUint8 {
		return math.MaxInt32
	}
	return int(rules.MaxFailures)
}

func parseFilter(f *wire.Filter) (tags []string, err error) {
	if f.GetLanguage() == wire.Filter_SQL {
		return nil, refuse(wire.Code_BAD_FILTER,
			"SQL filters are not supported: the broker filters by tag only, as in A || B")
	}
	if expression := strings.TrimSpace(f.GetExpression()); expression == "" || expression == "*" {
		return nil, nil
	}
	for tag := range strings.SplitSeq(f.Expression, "||") {
		if tag = strings.TrimSpace(tag); tag != "" && !slices.Contains(tags, tag) {
			tags = append(tags, tag)
		}
		if len(tags) > protocol.MaxFilterTags || len(tag) > protocol.MaxFieldBytes {
			return nil, refuse(wire.Code_BAD_FILTER, "a filter may have %d tags of up to %d bytes each",
				protocol.MaxFilterTags, protocol.MaxFieldBytes)
		}
	}
	if len(tags) == 0 {
		return nil, refuse(wire.Code_BAD_FILTER, "the filter names no tag; * selects all messages")
	}
	return tags, nil
}

// write sends the reply. Only the handler's return interrupts a send that the client does not read, so the sends run
// in a goroutine.
func (r *receiver) write(stream grpc.ServerStream, result *wire.Status) error {
	if err := stream.Context().Err(); err != nil {
		return status.FromContextError(err).Err()
	}
	written := make(chan error, 1)
	go func() {
		err := stream.SendMsg(&wire.ReceiveReply{Part: &wire.ReceiveReply_Status{Status: result}})
		for i := 0; err == nil && i < len(r.messages); i++ {
			err = stream.SendMsg(&wire.ReceiveReply{Part: &wire.ReceiveReply_Message{Message: r.messages[i]}})
		}
		if err == nil && len(r.messages) > 0 {
			err = stream.SendMsg(&wire.ReceiveReply{Part: &wire.ReceiveReply_SentAt{SentAt: timestamppb.Now()}})
		}
		written <- err
	}()
	select {
	case err := <-written:
		if err == nil {
			r.g.metrics.delivered.Add(float64(len(r.messages)))
		}
		return err
	case <-time.After(callTimeout):
		r.g.log.Warn("closed a receive stream that the client does not read", "released", len(r.messages))
		return errNotReading
	}
}

// finish extends the leases of a reply that was written, or releases those of one that was not. It uses ordinal 1, so
// it has no effect on a lease that the client has changed first.
func (r *receiver) finish(written bool) {
	defer r.g.consumers.release(r.consumer)
	change := client.Change{Ordinal: 1, Cause: client.CauseUnseen}
	if written {
		time.Sleep(extendDelay)
		// A little less than the rest, so that the lease stays within the group's limit on its total length.
		change.Cause = client.CauseRenew
		change.Invisible = max(r.lease-r.lease/100-time.Since(r.poppedAt), r.pop.Invisible)
	}
	changes := make([]client.Change, len(r.deliveries))
	for i, d := range r.deliveries {
		changes[i] = change
		changes[i].Receipt = d.Receipt
	}
	// Leases stand still while the broker is down, so this waits for it without a limit. Refusals are expected: the
	// client may have acked already.
	if s, err := r.g.consumers.attach(r.g.running, r.consumer); err == nil {
		s.ChangeInvisible(r.g.running, changes)
	}
}
