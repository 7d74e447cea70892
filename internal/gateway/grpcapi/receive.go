package grpcapi

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/gateway/bridge"
	"github.com/leasemq/leasemq/internal/gateway/wire"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/protocol"
)

const (
	// defaultWait is the long-polling time of a client that has named none.
	defaultWait = 20 * time.Second
	maxWait     = protocol.MaxAwaitMs * time.Millisecond
	// PopWait limits how long one pop waits. A waiting pop cannot be cancelled, and abandoning it could strand its
	// messages. So a long poll is a series of pops, which ends early if the client leaves or the gateway shuts down.
	PopWait = 2 * time.Second
	// grpcDefaultLimit is the size of the largest message that a gRPC client accepts unless it sets another limit. The
	// Node.js client sets none.
	grpcDefaultLimit = 4 << 20
	// maxReplyExpandedBytes limits the bodies of a reply with several messages. The broker limits only the stored bytes
	// of a pop, which can expand a thousand times.
	maxReplyExpandedBytes = grpcDefaultLimit
)

var (
	errNotReading = status.Error(codes.ResourceExhausted, "the client does not read its stream")
	errRepeated   = status.Error(codes.Aborted, "the client has repeated this receive")
)

// receiver serves one receive call.
//
// A gateway can be killed between a pop and its reply. The client's session then holds messages that the client never
// saw, until their leases end. A simple consumer has chosen that time itself. A push consumer gets a short lease first,
// and pushedReply extends it once the reply has been written.
type receiver struct {
	g        *Gateway
	caller   caller
	consumer *consumer     // nil until the request has been checked
	pushed   *pushedReply  // nil for a simple consumer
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
	r := &receiver{g: g}
	err := r.take(stream.Context(), request)
	result := statusOf(err)
	g.Metrics.Observe("ReceiveMessage", int(result.Code), began)
	g.ReportRefusal(r.caller.Upstream, r.caller.id, request.Group.GetName(), request.Queue.GetTopic().GetName(), err)
	err = errRepeated
	if !r.repeated() {
		err = r.write(stream, result)
	}
	if r.consumer != nil {
		r.finish(err == nil)
	}
	return err
}

// repeated reports whether the client has given up on this call and has sent it again.
func (r *receiver) repeated() bool { return r.pushed != nil && r.pushed.lost.Err() != nil }

// take checks the request and waits for messages.
func (r *receiver) take(ctx context.Context, request *wire.ReceiveRequest) (err error) {
	if r.caller, err = r.g.authenticate(ctx); err != nil {
		return err
	}
	c := r.caller
	group, err := groupName(request.Group)
	if err != nil {
		return err
	}
	r.pop = client.PopOptions{Max: min(max(int(request.Max), 1), protocol.MaxPopMessages), Create: r.g.Options.Create}
	if r.pop.Topic, err = topicName(request.Queue.GetTopic()); err != nil {
		return err
	}
	if r.pop.FilterTags, err = parseFilter(request.Filter); err != nil {
		return err
	}
	r.consumer = r.g.consumers.acquire(c, group, c.id)
	if request.Push {
		r.pushed = newPushedReply(r.consumer, c, request, header(ctx, "x-mq-client-version"))
		r.consumer.pushed.noteReceive(r.pushed)
		if r.pushed.losses >= suspiciousLosses {
			r.pop.Max = 1
		}
	}
	wait := r.waitOf(request)
	limit := timeLeft(ctx, wait+bridge.CallTimeout)
	until := time.Now().Add(min(wait, limit-min(limit/4, time.Second)))
	work, cancel := context.WithTimeout(r.g.Running, limit)
	defer cancel()

	rules, err := c.Rules(work, group)
	if err != nil {
		return err
	}
	if err := r.chooseLease(request, rules); err != nil {
		return err
	}
	sub := bridge.Subscription{Group: group, Topic: r.pop.Topic}
	if err := c.CheckFilter(work, sub, c.id, r.pop.FilterTags); err != nil {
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
			case !more || ctx.Err() != nil || r.g.answering.Err() != nil || r.repeated():
				return errNoMessage
			}
		}
	})
	switch {
	case errors.Is(err, errTerminated):
		return errNoMessage
	case bridge.BrokerStatus(err) == protocol.FilterConflict:
		return sub.RefuseOmittedTags(r.pop.FilterTags)
	}
	return err
}

func (r *receiver) waitOf(request *wire.ReceiveRequest) time.Duration {
	wait := request.Wait.AsDuration()
	if request.Wait == nil {
		r.g.consumers.update(func() { wait = r.consumer.wait })
		wait = cmp.Or(wait, defaultWait)
	}
	return min(max(wait, 0), maxWait)
}

// popOnce adds the messages of one pop to the reply, and reports whether another pop is worthwhile.
func (r *receiver) popOnce(ctx context.Context, s *client.Session, rules *protocol.GroupRules,
	until time.Time) (more bool, err error) {
	began := time.Now()
	r.pop.Await = min(max(until.Sub(began), 0), PopWait)
	batch, err := s.Pop(ctx, r.pop)
	if err != nil {
		return false, err
	}
	r.poppedAt = time.Now()
	var omitted []client.Change
	expandedBytes := 0
	for _, d := range batch.Deliveries {
		expandedBytes += clienthook.Of(d).ExpandedBodyBytes()
		if expandedBytes > maxReplyExpandedBytes && len(r.deliveries) > 0 {
			omitted = append(omitted, client.Change{Delivery: d, Cause: client.CauseUnseen})
		} else if err := r.accept(d, rules); err != nil {
			omitted = append(omitted, client.Change{Delivery: d, Cause: client.CauseReject, Reason: err.Error()})
		}
	}
	if len(omitted) > 0 {
		s.ChangeInvisible(ctx, omitted) // if this fails, the messages come back when their leases have expired
		return true, nil
	}
	// A broker that is shutting down answers early, which must not start a busy loop.
	return r.pop.Await == PopWait && r.poppedAt.Sub(began) > PopWait/2, nil
}

func (r *receiver) chooseLease(request *wire.ReceiveRequest, rules *protocol.GroupRules) error {
	longest := bridge.LongestLease(rules)
	if r.lease = request.Lease.AsDuration(); request.Push {
		r.lease = longest // the end of the session ends it if the consumer dies
	}
	if r.lease <= 0 || r.lease > longest {
		return refuse(wire.Code_BAD_LEASE, "the invisible duration is %v; it must be positive and at most %v",
			r.lease, longest)
	}
	r.pop.Invisible = r.lease
	if request.Push {
		r.pop.Invisible = min(r.lease, shortLease)
		r.pushed.maxTotal = bridge.Milliseconds(rules.MaxTotalMs)
	}
	return nil
}

// accept adds a delivery to the reply, or returns why it must become a dead letter.
func (r *receiver) accept(d *client.Delivery, rules *protocol.GroupRules) error {
	if limit := maxAttempts(rules); d.Attempt > limit {
		return fmt.Errorf("delivered %d times without an ack", limit)
	}
	delivered, err := bridge.FromDelivery(d)
	if err != nil {
		return err
	}
	m := toClient(delivered)
	if m.Header.Kind == wire.Kind_FIFO && !rules.Ordered {
		r.consumer.upstream.WarnAboutOrder(r.consumer.group)
	}
	m.Header.Handle = new(handle{r.pushed != nil, 1, d.Receipt, r.consumer.id}.String())
	m.Header.Attempt, m.Header.Lease = new(int32(d.Attempt)), durationpb.New(r.lease)
	r.deliveries, r.messages = append(r.deliveries, d), append(r.messages, m)
	return nil
}

// maxAttempts returns the limit on deliveries of a message. RocketMQ counts every delivery, however it ended.
func maxAttempts(rules *protocol.GroupRules) int {
	if rules.MaxFailures == 0 || rules.MaxFailures == math.MaxUint8 {
		return math.MaxInt32
	}
	return int(rules.MaxFailures)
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
			r.g.Metrics.Delivered.Add(float64(len(r.messages)))
		}
		return err
	case <-time.After(bridge.CallTimeout):
		r.g.Log.Warn("closed a receive stream that the client does not read", "released", len(r.messages))
		return errNotReading
	}
}

// finish releases the messages of a reply that was not written, and has the leases of a push consumer kept.
func (r *receiver) finish(written bool) {
	if len(r.deliveries) == 0 || written && r.pushed == nil {
		r.consumer.pushed.forget(r.pushed)
		r.g.consumers.release(r.consumer)
		return
	}
	// A message above gRPC's limit is alone in its reply.
	size := proto.Size(&wire.ReceiveReply{Part: &wire.ReceiveReply_Message{Message: r.messages[0]}})
	leases := &replyLeases{
		consumer: r.consumer, ordinals: make(map[string]uint32, len(r.deliveries)),
		poppedAt: r.poppedAt, firstLength: r.pop.Invisible,
	}
	if size > grpcDefaultLimit {
		leases.likelyCause = "may be too large for it"
	} else if written && r.pushed.losses >= suspiciousLosses {
		leases.likelyCause = "may be unreadable for it"
	}
	for _, d := range r.deliveries {
		leases.ordinals[string(d.Receipt)] = 1
	}
	if written {
		r.consumer.pushed.noteWritten(r.pushed, leases)
		r.g.Background.Go(r.pushed.keepLeases)
		return
	}
	r.consumer.pushed.forget(r.pushed)
	r.g.Background.Go(func() {
		defer r.g.consumers.release(r.consumer)
		leases.release()
	})
}

func parseFilter(f *wire.Filter) (tags []string, err error) {
	if f.GetLanguage() == wire.Filter_SQL {
		return nil, bridge.ErrSQLFilter
	}
	return bridge.ParseTags(f.GetExpression())
}
