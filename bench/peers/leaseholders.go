package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/leasemq/leasemq/bench"
	"github.com/leasemq/leasemq/client"
)

// leaseHolder is a peer's client in a worker process. It holds one message at a time, and prefetches none.
type leaseHolder interface {
	// receive waits for a message. It returns nil if none arrived in time.
	receive(ctx context.Context) (body []byte, err error)
	// renew restarts the lease of the message.
	renew(ctx context.Context) error
	// ack waits for the answer to the message's ack.
	ack(ctx context.Context) error
}

// leaseHolders connects a worker, by the name of its system.
var leaseHolders = map[string]func(context.Context, workerSetup) (leaseHolder, error){
	kafka{}.name():    newKafkaHolder,
	natsPeer{}.name(): newNATSHolder,
	rocketMQ{}.name(): newRocketHolder,
}

// createGroup leaves the group of the usual worker to Client.Work.
func (r *oursRunning) createGroup(ctx context.Context, group string, v leaseVariant) (addr, topic string, err error) {
	if v == usualWorker {
		return r.addr, queueName, nil
	}
	c, err := r.dial(ctx)
	if err != nil {
		return "", "", err
	}
	defer c.Close()
	return r.addr, queueName, c.CreateGroupWith(ctx, group, client.GroupOptions{
		Profile: "jobs", Stalled: usualLease, OnStalled: client.OnStalledRelease,
	})
}

func (r *oursRunning) restart(ctx context.Context) error {
	if err := r.child.Kill(); err != nil {
		return err
	}
	r.options.Listen = r.addr
	child, err := bench.StartChild(ctx, r.options)
	if err == nil {
		r.child = child
	}
	return err
}

// createGroup lets the group get its job even if the workers join late.
func (r *kafkaRunning) createGroup(ctx context.Context, group string, _ leaseVariant) (addr, topic string, err error) {
	settings := map[string]any{"share.auto.offset.reset": "earliest"}
	return r.addr, r.topic, r.configure(ctx, kmsg.ConfigResourceTypeGroupConfig, group, settings)
}

func (r *kafkaRunning) restart(ctx context.Context) (err error) {
	r.process, err = r.relaunch(ctx, r.addr)
	return err
}

type kafkaHolder struct {
	*kafkaClient
	held *kgo.Record
}

func newKafkaHolder(_ context.Context, setup workerSetup) (leaseHolder, error) {
	dial := func(ctx context.Context, network, _ string) (net.Conn, error) { // the advertised address would bypass a relay
		return new(net.Dialer).DialContext(ctx, network, setup.Addr)
	}
	// The client closes idle connections, and the broker would then release the record of a long job.
	c, err := joinShareGroup(setup.Addr, setup.Topic, setup.Group, kgo.Dialer(dial),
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

func (h *kafkaHolder) ack(ctx context.Context) error {
	h.held.Ack(kgo.AckAccept)
	return h.flushAcks(ctx)
}

func (r *natsRunning) createGroup(ctx context.Context, group string, _ leaseVariant) (addr, topic string, err error) {
	nc, js, err := r.dial()
	if err != nil {
		return "", "", err
	}
	defer nc.Close()
	_, err = js.CreateConsumer(ctx, queueName, jetstream.ConsumerConfig{Durable: group})
	return r.addr, queueName, err
}

func (r *natsRunning) restart(ctx context.Context) (err error) {
	r.process, err = r.relaunch(ctx, r.addr)
	return err
}

type natsHolder struct {
	consumer jetstream.Consumer
	held     jetstream.Msg
}

func newNATSHolder(ctx context.Context, setup workerSetup) (leaseHolder, error) {
	nc, err := natsConnect(setup.Addr)
	if err != nil {
		return nil, err
	}
	js, err := jetstream.New(nc)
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

func (h *natsHolder) ack(ctx context.Context) error { return h.held.DoubleAck(ctx) }

// createGroup sets no lease, because each receive states its own.
func (r *rocketRunning) createGroup(ctx context.Context, group string, _ leaseVariant) (addr, topic string, err error) {
	return rocketProxy, queueName, r.addGroup(ctx, group)
}

// restart leaves the name server running.
func (r *rocketRunning) restart(ctx context.Context) (err error) {
	last := len(r.parts) - 1
	r.own.in(func() { r.parts[last], err = r.parts[last].relaunch(ctx, rocketProxy) })
	return err
}

// rocketHolder is a SimpleConsumer, the type of consumer for jobs whose run time is unpredictable.
type rocketHolder struct {
	consumer     *rocketConsumer
	groupName    string
	group, lease []byte // an encoded Resource and Duration
	id, receipt  []byte
}

func newRocketHolder(ctx context.Context, setup workerSetup) (leaseHolder, error) {
	c, err := grpc.NewClient("passthrough:///"+setup.Addr,
		grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithDefaultCallOptions(grpc.ForceCodec(rawCodec{})))
	if err != nil {
		return nil, err
	}
	h := &rocketHolder{
		consumer: &rocketConsumer{c: c, topic: setup.Topic, end: func() {}}, groupName: setup.Group,
		group: resource(setup.Group), lease: appendInt(nil, 1, int64(usualLease.Seconds())),
	}
	return h, h.introduce(ctx)
}

// introduce replaces the consumer's earlier introduction, which a restarted proxy has forgotten.
func (h *rocketHolder) introduce(ctx context.Context) error {
	h.consumer.end()
	h.consumer.beats.Wait()
	h.consumer.ctx, h.consumer.end = context.WithCancel(rocketIdentity(ctx, fmt.Sprint("worker", os.Getpid())))
	return h.consumer.introduce(h.groupName)
}

func (h *rocketHolder) receive(ctx context.Context) (body []byte, err error) {
	queue := appendBytes(nil, 1, resource(h.consumer.topic))
	request := appendBytes(appendBytes(appendBytes(nil, 1, h.group), 2, queue), 3, everything())
	request = appendBytes(appendInt(request, 4, 1), 5, h.lease)
	acks, err := h.consumer.receive(request, func(b []byte) { body = b })
	if err != nil {
		err = errors.Join(err, h.introduce(ctx))
	}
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

func (h *rocketHolder) ack(context.Context) error {
	request := appendBytes(h.groupAndTopic(), 3, appendBytes(appendBytes(nil, 1, h.id), 2, h.receipt))
	return rocketMust(h.consumer.ctx, h.consumer.c, "AckMessage", request)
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
