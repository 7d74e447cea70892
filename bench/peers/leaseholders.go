package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/leasemq/leasemq/client"
)

// leaseHolder is a system's client in a worker process. It holds one message at a time, and prefetches none.
type leaseHolder interface {
	// receive waits for a message. It returns nil if none arrived in time.
	receive(ctx context.Context) (body []byte, err error)
	// renew restarts the lease of the message.
	renew(ctx context.Context) error
	// ack waits for the answer to the message's ack. If the system says that the worker has lost the message, refusal
	// is its reason. Any other failure is an error.
	ack(ctx context.Context) (refusal string, err error)
}

// leaseHolders connects a worker, by the name of its system.
var leaseHolders = map[string]func(context.Context, workerSetup) (leaseHolder, error){
	ours{}.name():     newOursHolder,
	kafka{}.name():    newKafkaHolder,
	natsPeer{}.name(): newNATSHolder,
	rocketMQ{}.name(): newRocketHolder,
}

// asRefusal returns the results of ack for an error, given the errors that mean a lost message.
func asRefusal(err error, refusals ...error) (string, error) {
	for _, refusal := range refusals {
		if errors.Is(err, refusal) {
			return refusal.Error(), nil
		}
	}
	return "", err
}

func (r *oursRunning) createGroup(ctx context.Context, p leasePolicy) (addr, topic string, err error) {
	c, err := r.dial(ctx)
	if err != nil {
		return "", "", err
	}
	defer c.Close()
	return r.addr, queueName, c.CreateGroupWith(ctx, p.Group, client.GroupOptions{
		Profile: "jobs", Invisible: p.Lease, Heartbeat: p.Heartbeat, SessionTimeout: p.SessionTimeout,
	})
}

type oursHolder struct {
	setup   workerSetup
	session *client.Session
	held    *client.Delivery
}

// oursCloseGrace is the setting of README's worker, and the default of Python workers and of "leasemq work".
const oursCloseGrace = 700 * time.Millisecond

func newOursHolder(ctx context.Context, setup workerSetup) (leaseHolder, error) {
	c, err := (&oursRunning{addr: setup.Addr}).dial(ctx)
	if err != nil {
		return nil, err
	}
	session, err := c.Register(ctx, setup.Group, client.RegisterOptions{CloseGrace: oursCloseGrace})
	return &oursHolder{setup: setup, session: session}, err
}

func (h *oursHolder) receive(ctx context.Context) ([]byte, error) {
	batch, err := h.session.Pop(ctx, client.PopOptions{Topic: h.setup.Topic, Await: 30 * time.Second})
	if err != nil || len(batch.Deliveries) == 0 {
		return nil, err
	}
	h.held = batch.Deliveries[0]
	return h.held.Body()
}

func (h *oursHolder) renew(ctx context.Context) error {
	return h.session.Extend(ctx, h.held, h.setup.Lease)
}

func (h *oursHolder) ack(ctx context.Context) (string, error) {
	_, err := h.session.Ack(ctx, h.held)
	return asRefusal(err, client.ErrStale, client.ErrAlreadySettled, client.ErrSessionNotFound)
}

func (r *kafkaRunning) createGroup(ctx context.Context, p leasePolicy) (addr, topic string, err error) {
	return r.addr, r.topic, r.configure(ctx, kmsg.ConfigResourceTypeGroupConfig, p.Group, map[string]any{
		"share.record.lock.duration.ms": p.Lease.Milliseconds(),
		"share.heartbeat.interval.ms":   p.Heartbeat.Milliseconds(),
		"share.session.timeout.ms":      p.SessionTimeout.Milliseconds(),
	})
}

type kafkaHolder struct {
	*kafkaClient
	held *kgo.Record
}

func newKafkaHolder(_ context.Context, setup workerSetup) (leaseHolder, error) {
	// The client closes idle connections, and the broker would then release the record of a long job.
	c, err := joinShareGroup(setup.Addr, setup.Topic, setup.Group,
		kgo.ShareMaxRecords(1), kgo.ShareMaxRecordsStrict(), kgo.ConnIdleTimeout(5*time.Minute))
	return &kafkaHolder{kafkaClient: c}, err
}

func (h *kafkaHolder) receive(ctx context.Context) ([]byte, error) {
	fetches := h.client.PollRecords(ctx, 1)
	if fetches.Empty() {
		return nil, fetches.Err()
	}
	h.held = fetches.Records()[0]
	return h.held.Value, nil
}

func (h *kafkaHolder) renew(ctx context.Context) error {
	h.held.Ack(kgo.AckRenew)
	return h.flushAcks(ctx)
}

func (h *kafkaHolder) ack(ctx context.Context) (string, error) {
	h.held.Ack(kgo.AckAccept)
	return asRefusal(h.flushAcks(ctx), kerr.InvalidRecordState, kerr.InvalidShareSessionEpoch, kerr.ShareSessionNotFound)
}

func (r *natsRunning) createGroup(ctx context.Context, p leasePolicy) (addr, topic string, err error) {
	nc, js, err := r.dial()
	if err != nil {
		return "", "", err
	}
	defer nc.Close()
	_, err = js.CreateConsumer(ctx, queueName, jetstream.ConsumerConfig{
		Durable: p.Group, AckPolicy: jetstream.AckExplicitPolicy, AckWait: p.Lease,
	})
	return r.addr, queueName, err
}

type natsHolder struct {
	consumer jetstream.Consumer
	held     jetstream.Msg
}

func newNATSHolder(ctx context.Context, setup workerSetup) (leaseHolder, error) {
	_, js, err := (&natsRunning{addr: setup.Addr}).dial()
	if err != nil {
		return nil, err
	}
	consumer, err := js.Consumer(ctx, setup.Topic, setup.Group)
	return &natsHolder{consumer: consumer}, err
}

func (h *natsHolder) receive(context.Context) (body []byte, err error) {
	switch h.held, err = h.consumer.Next(); {
	case errors.Is(err, nats.ErrTimeout):
		return nil, nil
	case err != nil:
		return nil, err
	}
	return h.held.Data(), nil
}

func (h *natsHolder) renew(context.Context) error { return h.held.InProgress() }

// ack asks for a confirmation. NATS has no error for a lost message.
func (h *natsHolder) ack(ctx context.Context) (string, error) { return "", h.held.DoubleAck(ctx) }

// createGroup has nothing to do: RocketMQ creates a group on first use, and each receive states its lease.
func (r *rocketRunning) createGroup(context.Context, leasePolicy) (addr, topic string, err error) {
	return rocketProxy, queueName, nil
}

// rocketHolder is a SimpleConsumer, the type of consumer for jobs whose run time is unpredictable.
type rocketHolder struct {
	consumer     *rocketConsumer
	group, lease []byte // an encoded Resource and Duration
	id, receipt  []byte
}

const rocketInvalidReceipt = 40013

func newRocketHolder(ctx context.Context, setup workerSetup) (leaseHolder, error) {
	c, err := grpc.NewClient("passthrough:///"+setup.Addr,
		grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithDefaultCallOptions(grpc.ForceCodec(rawCodec{})))
	if err != nil {
		return nil, err
	}
	h := &rocketHolder{
		consumer: &rocketConsumer{c: c, ctx: rocketIdentity(ctx, fmt.Sprint("worker", os.Getpid())), topic: setup.Topic},
		group:    resource(setup.Group), lease: appendInt(nil, 1, int64(setup.Lease.Seconds())),
	}
	return h, h.consumer.introduce(setup.Group)
}

func (h *rocketHolder) receive(context.Context) (body []byte, err error) {
	queue := appendBytes(nil, 1, resource(h.consumer.topic))
	request := appendBytes(appendBytes(appendBytes(nil, 1, h.group), 2, queue), 3, everything())
	request = appendBytes(appendInt(request, 4, 1), 5, h.lease)
	acks, err := h.consumer.receive(request, func(b []byte) { body = b })
	entry := bytesField(acks, 3)
	h.id, h.receipt = bytesField(entry, 1), bytesField(entry, 2)
	return body, err
}

// groupAndTopic encodes the first two fields of a renewal or an ack.
func (h *rocketHolder) groupAndTopic() []byte {
	return appendBytes(appendBytes(nil, 1, h.group), 2, resource(h.consumer.topic))
}

// renew replaces the receipt, because each renewal issues a new one.
func (h *rocketHolder) renew(context.Context) error {
	request := appendBytes(appendBytes(appendBytes(h.groupAndTopic(), 3, h.receipt), 4, h.lease), 5, h.id)
	var answer []byte
	err := h.consumer.c.Invoke(h.consumer.ctx, rocketService+"ChangeInvisibleDuration", &request, &answer)
	if err != nil {
		return err
	}
	if code, why, err := status(bytesField(answer, 1)); code != rocketOK {
		return errors.Join(fmt.Errorf("RocketMQ: ChangeInvisibleDuration: %d %s", code, why), err)
	}
	h.receipt = bytesField(answer, 2)
	return nil
}

func (h *rocketHolder) ack(context.Context) (string, error) {
	request := appendBytes(h.groupAndTopic(), 3, appendBytes(appendBytes(nil, 1, h.id), 2, h.receipt))
	switch code, why, err := rocketCall(h.consumer.ctx, h.consumer.c, "AckMessage", request); {
	case err != nil || code == rocketOK:
		return "", err
	case code == rocketInvalidReceipt:
		return fmt.Sprint(code, " ", why), nil
	default:
		return "", fmt.Errorf("RocketMQ: AckMessage: %d %s", code, why)
	}
}

// bytesField returns a field of a message, or nil if it cannot be found.
func bytesField(message []byte, number protowire.Number) (value []byte) {
	fields(message, func(n protowire.Number, _ uint64, b []byte) error {
		if n == number {
			value = b
		}
		return nil
	})
	return value
}
