package client

import (
	"context"
	"iter"
	"time"

	"github.com/leasemq/leasemq/client/internal/sealed"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/protocol"
)

// This file lists what the rest of the module may use beyond the API. clienthook.Of returns these types. An operation that
// only calls an unexported method is documented there.
type (
	clientInternals   struct{ Owner *Client }
	producerInternals struct{ Owner *Producer }
	shardedInternals  struct{ Owner *ShardedProducer }
	deliveryInternals struct{ Owner *Delivery }

	clientDoor   = clienthook.Door[clientInternals]
	producerDoor = clienthook.Door[producerInternals]
	shardedDoor  = clienthook.Door[shardedInternals]
	deliveryDoor = clienthook.Door[deliveryInternals]

	stepChange = clienthook.StepChange[Message]
)

// senderMark lets the producers implement task.Sender.
type senderMark = sealed.SenderMark

var _, _ sealed.Sender = (*Producer)(nil), (*ShardedProducer)(nil)

// Only other packages open the doors, so staticcheck would take them, and all that is behind them, for unused.
var (
	_ clientInternals   = clienthook.Of(&Client{clientDoor: clientDoor{}})
	_ producerInternals = clienthook.Of(&Producer{producerDoor: producerDoor{}})
	_ shardedInternals  = clienthook.Of(&ShardedProducer{shardedDoor: shardedDoor{}})
	_ deliveryInternals = clienthook.Of(&Delivery{deliveryDoor: deliveryDoor{}})
)

// Call performs a request for which Client has no method. illegal is the result of validating it; if that is not nil,
// nothing is sent. request and answer may be nil if they have no body.
func (c clientInternals) Call(ctx context.Context, op protocol.Opcode, illegal error, request, answer protocol.Body) error {
	if illegal == nil && answer != nil && op.AnswerAliasesFrame() {
		return c.Owner.link.roundTripAliased(ctx, op, request, answer)
	}
	return c.Owner.admin(ctx, op, illegal, request, answer)
}

// RegisterProvisional is Register with protocol.RegisterRequest.Provisional.
func (c clientInternals) RegisterProvisional(ctx context.Context, group string, o RegisterOptions) (*Session, error) {
	o.provisional = true
	return c.Owner.Register(ctx, group, o)
}

// Abort closes the client without sending the messages that SendAsync has queued.
func (c clientInternals) Abort() {
	c.Owner.link.asyncSends.isAborted.Store(true)
	c.Owner.link.close()
	c.Owner.Close()
}

// ShareWill makes the client pass the socket of each later will to share. The will then takes effect only when the other
// process has ended too.
func (c clientInternals) ShareWill(share clienthook.ShareSocket) {
	c.Owner.link.will.share.Store(&share)
}

func (c clientInternals) IsUp() bool { return c.Owner.isUp() }

// ListDifference is for a client of DialShards. It says how the shard's list differs from the sender's, or returns "".
func (c clientInternals) ListDifference() string { return c.Owner.link.opts.shardList.difference() }

// CheckShardList returns the error of DialShards for a malformed list. It needs no client.
func (clientInternals) CheckShardList(list string) error {
	_, _, err := splitShards(list)
	return err
}

func (c clientInternals) GroupRules(ctx context.Context, name string) (protocol.GroupRules, error) {
	return c.Owner.groupRules(ctx, name)
}

// ChangeKey sets the limits of a key that limit has, and keeps the others. pauseMs is that of the request. whole is the
// request that a broker of 0.12 has got instead, if any.
func (c clientInternals) ChangeKey(
	ctx context.Context, group, key string, limit KeyLimit, pauseMs uint64,
) (whole *protocol.SetKeyLimitRequest, err error) {
	r := &protocol.ChangeLimitsRequest{Group: group, Key: key}
	if limit != (KeyLimit{}) {
		if r, err = limit.request(group, key); err != nil {
			return nil, err
		}
	}
	r.SetRunning, r.SetRate, r.SetBudget, r.PauseMs = r.Running != 0, r.Starts != 0, r.Budget != 0, pauseMs
	return c.Owner.changeKey(ctx, r)
}

func (c clientInternals) PutRules(ctx context.Context, create bool, group string, named, all protocol.GroupRules) error {
	return c.Owner.putRules(ctx, create, group, named, all)
}

// DeclaringConsumer is Client.Consumer for a consumer that also declares the rules, tasks and schedules of stated.
func (c clientInternals) DeclaringConsumer(group, topic string, o ConsumerOptions, stated protocol.DeclareRequest) *Consumer {
	k := c.Owner.Consumer(group, topic, o)
	k.stated = stated
	return k
}

func (clientInternals) EncodeSchedule(s *Schedule) (*protocol.Schedule, error) { return s.request() }

func (c clientInternals) HiddenGroups(ctx context.Context) (map[string]int, error) {
	return c.Owner.hiddenGroups(ctx)
}

func (c clientInternals) MatchFilter(ctx context.Context, group, topic string, tags ...string) (matched []string, all int, err error) {
	return c.Owner.matchFilter(ctx, group, topic, tags...)
}

func (c clientInternals) FindJobWithSteps(ctx context.Context, op protocol.Opcode, job JobRef) (m *MessageStatus, group string, err error) {
	return c.Owner.findJobWithSteps(ctx, op, job)
}

// WaitingMessages lists the messages of protocol.ListWaitingRequest. An empty topic or order key selects all.
func (c clientInternals) WaitingMessages(
	ctx context.Context, group, topic string, blocked bool, orderKey string,
) iter.Seq2[*StoredMessage, error] {
	p := c.Owner.jobPages(protocol.OpListWaiting, group, DeadQuery{Topic: topic, Messages: true})
	p.blocked, p.request.OrderKey = blocked, orderKey
	return p.messages(ctx)
}

func (c clientInternals) PollJob(ctx context.Context, job JobRef, await time.Duration) (JobView, error) {
	return c.Owner.pollJob(ctx, job, await)
}

func (c clientInternals) Recall(ctx context.Context, topic string, ids ...DelayedID) ([]error, error) {
	return c.Owner.recall(ctx, topic, ids...)
}

// SetID replaces the random id of an idempotent producer that has not sent anything. The id must not be 0. The broker
// treats the n-th messages of all producers with one id as the same message, whatever their topics and bodies.
func (p producerInternals) SetID(id uint64) { p.Owner.id = id }

// CompressOnlySmallBodies leaves bodies above 4 KiB uncompressed. It must be called before the first send.
func (p producerInternals) CompressOnlySmallBodies() { p.Owner.compressor.algorithm = codec.None }

// SendInKeyOrder sends as many of the first messages as fit into one request, and returns their results. No message is
// stored unless the earlier valid ones with its order key are. The messages must not select a queue.
func (p producerInternals) SendInKeyOrder(ctx context.Context, topic string, messages []*Message) []SendResult {
	return p.Owner.sendInKeyOrder(ctx, topic, messages)
}

// SendObserved is like SendAsync without a callback, except that observe sees the result. If group is not nil, the
// message is sent through it.
func (p producerInternals) SendObserved(ctx context.Context, group *SendGroup, m *Message, observe func(SendResult, error)) error {
	if group != nil {
		return group.sendAsync(ctx, m, asyncEntry{done: observe})
	}
	return p.Owner.sendAsync(ctx, m, asyncEntry{done: observe})
}

// CompressOnlySmallBodies applies producerInternals.CompressOnlySmallBodies to the producer of each shard.
func (p shardedInternals) CompressOnlySmallBodies() {
	for _, producer := range p.Owner.producers {
		producerInternals{producer}.CompressOnlySmallBodies()
	}
}

// StepSupport returns what the pop has said about the job's steps. Only tests may change it.
func (d deliveryInternals) StepSupport() *clienthook.StepSupport { return &d.Owner.stepSupport }

func (d deliveryInternals) ListSteps(ctx context.Context, name string) (JobSteps, clienthook.StepTries, error) {
	return d.Owner.listSteps(ctx, name)
}

func (d deliveryInternals) ChangeSteps(ctx context.Context, changes []stepChange) (results []protocol.StepResult, full bool, err error) {
	return d.Owner.changeSteps(ctx, changes)
}

func (d deliveryInternals) ReportTarget() (target clienthook.ReportTarget, ok bool) {
	return d.Owner.reportTarget()
}

func (d deliveryInternals) ReportRunning(ctx context.Context, tries []protocol.ReportedTry) error {
	return d.Owner.reportRunning(ctx, tries)
}

func (d deliveryInternals) ExpandedBodyBytes() int { return d.Owner.expandedBodyBytes() }

func (d deliveryInternals) BorrowBody() ([]byte, error) { return d.Owner.borrowBody() }

func (d deliveryInternals) ForceOutcome(err error) { d.Owner.forceOutcome(err) }

func (d deliveryInternals) StepOutput() stepOutputInternals { return stepOutputInternals{d.Owner} }

func (d deliveryInternals) RestartOutput() { d.Owner.restartOutput() }

func (d deliveryInternals) DiscardResult(reason string) { d.Owner.discardResult(reason) }

// GroupLimit returns the group's limit on failures, or 0 if there is none or it is unknown.
func (d deliveryInternals) GroupLimit() int { return d.Owner.groupLimit() }

// RetryLimit returns the limit of LimitRetries, or else that of the group.
func (d deliveryInternals) RetryLimit() (retries int, isLimited bool) {
	failures := int(d.Owner.maxFailures.Load())
	if failures == 0 {
		failures = d.Owner.groupLimit()
	}
	return failures - 1, failures > 0
}

// IsShuttingDown reports whether the Consumer that runs the handler has begun its graceful shutdown. It is always false in
// RunAssigned.
func (d deliveryInternals) IsShuttingDown() bool { return d.Owner.isShuttingDown() }

// FollowLastTries makes IsLastAttempt report isLast, whenever isLastTry returns ok.
func (d deliveryInternals) FollowLastTries(isLastTry func() (isLast, ok bool)) {
	d.Owner.followLastTries(isLastTry)
}

// StallsAt returns when the handler will have made no progress for the group's rule --stalled-after, counted from since at
// the earliest. The zero time means never.
func (d deliveryInternals) StallsAt(since time.Time) time.Time { return d.Owner.stallsAt(since) }

// HoldKey keeps the key of a cancelled job busy for length, or until its handler returns. It returns the time that the
// broker has granted, which is 0 if the job counts against no key.
func (d deliveryInternals) HoldKey(ctx context.Context, length time.Duration) (time.Duration, error) {
	return d.Owner.holdKey(ctx, length)
}

// Book is Delivery.Book within the function of a step, or outside steps if step is empty.
func (d deliveryInternals) Book(ctx context.Context, step string, units int) (*Booking, error) {
	return d.Owner.book(ctx, step, units)
}

// StateBudgets makes a delivery of DeliverOffline refuse a booking that exceeds a whole budget of rules.
func (d deliveryInternals) StateBudgets(rules GroupOptions) { d.Owner.offline.rules = rules }

// The remaining operations need no owner, so they work with a nil one.

// RetryDelay returns the delay of RetryAfter in a handler's error, or 0.
func (deliveryInternals) RetryDelay(err error) time.Duration { return outcomeOf(err, nil).delay }

func (producerInternals) HasRoomFor(m *Message, more []Property) bool { return m.hasRoomFor(more...) }

func (producerInternals) EncodeOffline(m *Message) ([]byte, error) { return encodeOffline(m) }

func (deliveryInternals) DeliverOffline(payload []byte, group string, earlier []Attempt, steps offlineSteps) *Delivery {
	return deliverOffline(payload, group, earlier, steps)
}

func (deliveryInternals) RunOffline(ctx context.Context, h BatchHandler, batch []*Delivery, maxFailures int) []clienthook.Report {
	return runOffline(ctx, h, batch, maxFailures)
}

// OfHandler returns the deliveries of the handler that got ctx, or nil.
func (deliveryInternals) OfHandler(ctx context.Context) []*Delivery {
	list, _ := ctx.Value(deliveriesKey{}).([]*Delivery)
	return list
}
