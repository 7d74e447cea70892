package grpcapi

import (
	"cmp"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/leasemq/leasemq/internal/gateway/bridge"
	"github.com/leasemq/leasemq/internal/gateway/wire"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

const (
	languageJava   = "JAVA"
	languagePython = "PYTHON"
	languageNode   = "HTTP" // what the Node.js client calls itself

	// outboxSize is how many commands may wait for a client to read them.
	outboxSize = 4
	// settingsTimeout is below the 6 s for which the Java client waits for its settings.
	settingsTimeout = 4 * time.Second
	pushBatch       = 32
	// pushWait is short because the Java client finishes its long polls before it shuts down.
	pushWait = 5 * time.Second
	// backOffSteps is how many waits the settings list. Clients repeat the last one.
	backOffSteps = 32
)

// telemetryStream is the stream that a client keeps open. The client sends its settings on it and gets the server's;
// producers are also asked about open transactions. That it closes is the first sign of a client's death.
type telemetryStream struct {
	caller
	g      *Gateway
	ctx    context.Context
	outbox chan *wire.Command
	group  string // of a consumer that has sent its settings
}

func (g *Gateway) telemetry(_ any, stream grpc.ServerStream) error {
	c, err := g.authenticate(stream.Context())
	if err != nil {
		return streamRefusal(err)
	}
	t := &telemetryStream{caller: c, g: g, ctx: stream.Context(), outbox: make(chan *wire.Command, outboxSize)}
	defer t.close()
	// Only the handler's return interrupts a read or a write, so both have a goroutine.
	inbox, failed := make(chan *wire.Settings), make(chan error, 2)
	go func() { failed <- t.read(stream, inbox) }()
	go func() { failed <- t.write(stream) }()
	for {
		select {
		case settings := <-inbox:
			if !t.stillAuthenticated() {
				return streamRefusal(bridge.ErrBadKey)
			}
			if err := t.answer(settings); err != nil {
				return err
			}
		case err := <-failed:
			return err
		case <-g.answering.Done():
			return status.Error(codes.Unavailable, "the gateway is shutting down")
		}
	}
}

func streamRefusal(err error) error {
	if codeOf(err) == wire.Code_UNAUTHORIZED {
		return status.Error(codes.Unauthenticated, err.Error())
	}
	return status.Error(codes.InvalidArgument, err.Error())
}

// stillAuthenticated reports whether the stream's access key still exists and belongs to the same user.
func (t *telemetryStream) stillAuthenticated() bool {
	c, err := t.g.authenticate(t.ctx)
	return err == nil && c.Upstream == t.Upstream
}

func (t *telemetryStream) read(stream grpc.ServerStream, inbox chan<- *wire.Settings) error {
	for {
		command := new(wire.Command)
		if err := stream.RecvMsg(command); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		if settings := command.GetSettings(); settings != nil {
			select {
			case inbox <- settings:
			case <-t.ctx.Done():
				return t.ctx.Err()
			}
		}
	}
}

func (t *telemetryStream) write(stream grpc.ServerStream) error {
	for {
		select {
		case command := <-t.outbox:
			if err := stream.SendMsg(command); err != nil {
				return err
			}
		case <-t.ctx.Done():
			return t.ctx.Err()
		}
	}
}

// enqueue waits for room in the outbox for at most timeout.
func (t *telemetryStream) enqueue(ctx context.Context, command *wire.Command, timeout time.Duration) bool {
	select {
	case t.outbox <- command:
		return true
	case <-time.After(timeout):
	case <-t.ctx.Done():
	case <-ctx.Done():
	}
	return false
}

// close starts the grace period of a consumer, unless it has another stream to this gateway.
func (t *telemetryStream) close() {
	t.g.producers.remove(t)
	t.g.consumers.update(func() {
		if x := t.g.consumers.all[consumerKey{t.Upstream, t.group, t.id}]; x != nil && x.streams[t] {
			if delete(x.streams, t); len(x.streams) == 0 {
				x.presentUntil = time.Time{}
			}
		}
	})
}

func (t *telemetryStream) answer(theirs *wire.Settings) error {
	ours := &wire.Settings{ClientKind: theirs.ClientKind, Metrics: &wire.Settings_Metrics{On: false}}
	switch {
	case theirs.GetProducer() != nil:
		t.g.producers.add(t, theirs.GetProducer().Topics)
		ours.Role = &wire.Settings_Producer_{Producer: &wire.Settings_Producer{MaxBodyBytes: protocol.MaxBodyBytes}}
		attempts := cmp.Or(int(theirs.Retries.GetMaxAttempts()), 3)
		ours.Retries = exponentialRetries(attempts, 10*time.Millisecond, time.Second)
	case theirs.GetConsumer() != nil:
		rules := t.join(theirs.GetConsumer())
		ours.Role = &wire.Settings_Consumer_{Consumer: &wire.Settings_Consumer{
			Group: theirs.GetConsumer().Group,
			// The broker keeps the order, by delivering one message of a key at a time. In its FIFO mode, a push consumer
			// would retry in its own process: uncounted, under one lease, and ahead of the other keys of its batch.
			Fifo: new(false), Batch: new(int32(pushBatch)), Wait: durationpb.New(pushWait),
		}}
		ours.Retries = consumerRetries(rules, t.language)
	default:
		return status.Error(codes.InvalidArgument, "the settings are neither a producer's nor a consumer's")
	}
	command := &wire.Command{Status: statusOK, Command: &wire.Command_Settings{Settings: ours}}
	if !t.enqueue(t.g.answering, command, bridge.CallTimeout) {
		return errNotReading
	}
	return nil
}

// join ties the stream to the session of its consumer, and returns the group's rules. Clients show no error of this
// stream to their users. So if the group cannot be read, the client starts with defaults, and its receives say why.
func (t *telemetryStream) join(settings *wire.Settings_Consumer) *protocol.GroupRules {
	if group, err := groupName(settings.Group); err == nil && (t.group == "" || t.group == group) {
		t.group = group
		x := t.g.consumers.acquire(t.caller, group, t.id)
		t.g.consumers.update(func() { x.streams[t], x.terminated, x.wait = true, false, settings.Wait.AsDuration() })
		t.g.attachAndRelease(x)
		ctx, cancel := context.WithTimeout(t.ctx, settingsTimeout)
		defer cancel()
		t.Rules(ctx, group)
		if rules := t.LastRules(group); rules != nil {
			return rules
		}
	}
	return &protocol.GroupRules{MaxFailures: uint8(bridge.NewGroup.MaxFailures), BackOff: protocol.BackOff(bridge.NewGroup.BackOff)}
}

// consumerRetries describes the group's back-off. The broker applies it, so it matters only to a push consumer that
// has started in its FIFO mode, with another server. The Python client reads only steps, and the Node.js client only
// the exponential form.
func consumerRetries(rules *protocol.GroupRules, language string) *wire.Retries {
	jitter := rand.New(rand.NewPCG(rand.Uint64(), 0))
	waits := make([]*durationpb.Duration, backOffSteps)
	for i := range waits {
		waits[i] = durationpb.New(time.Duration(max(lease.FailureBackOffMs(rules, i+1, jitter), 1)) * time.Millisecond)
	}
	if language == languageNode {
		return exponentialRetries(maxAttempts(rules), waits[0].AsDuration(), waits[backOffSteps-1].AsDuration())
	}
	steps := &wire.Retries_Steps_{Steps: &wire.Retries_Steps{Waits: waits}}
	return &wire.Retries{MaxAttempts: int32(maxAttempts(rules)), BackOff: steps}
}

func exponentialRetries(attempts int, first, longest time.Duration) *wire.Retries {
	return &wire.Retries{MaxAttempts: int32(attempts), BackOff: &wire.Retries_Exponential_{
		Exponential: &wire.Retries_Exponential{First: durationpb.New(first), Max: durationpb.New(longest), Factor: 2},
	}}
}
