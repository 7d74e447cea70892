package main

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// kafkaClient is a client of franz-go, which serves as a producer, a consumer or an ownClient.
type kafkaClient struct {
	client      *kgo.Client
	addr, topic string
	failure     atomic.Pointer[error] // the first error of a send or an ack since takeFailure
}

// kafkaCodecs has the values of --codecs. The empty name is for random bodies, which are not compressed, because they
// recur within a large batch.
var kafkaCodecs = map[string]kgo.CompressionCodec{
	"": kgo.NoCompression(), "none": kgo.NoCompression(),
	"lz4": kgo.Lz4Compression(), "snappy": kgo.SnappyCompression(), "zstd": kgo.ZstdCompression(),
}

// dial connects a sender.
func (r *kafkaRunning) dial() (c *kafkaClient, err error) {
	c = &kafkaClient{addr: r.addr, topic: r.topic}
	c.client, err = kgo.NewClient(kgo.SeedBrokers(r.addr), kgo.DefaultProduceTopic(r.topic),
		kgo.ProducerLinger(r.linger), kgo.MaxBufferedRecords(postWindow),
		kgo.ProducerBatchCompression(kafkaCodecs[r.codec]))
	return c, err
}

func joinShareGroup(addr, topic, group string, options ...kgo.Opt) (c *kafkaClient, err error) {
	c = &kafkaClient{addr: addr, topic: topic}
	onAck := func(_ *kgo.Client, results kgo.ShareAckResults) { c.note(results.Error()) }
	c.client, err = kgo.NewClient(append(options,
		kgo.SeedBrokers(addr), kgo.ConsumeTopics(topic), kgo.ShareGroup(group), kgo.ShareAckCallback(onAck))...)
	return c, err
}

func (c *kafkaClient) note(err error) {
	if err != nil {
		c.failure.CompareAndSwap(nil, new(err))
	}
}

func (c *kafkaClient) takeFailure() error {
	if err := c.failure.Swap(nil); err != nil {
		return *err
	}
	return nil
}

func (c *kafkaClient) close() { c.client.Close() }

func (r *kafkaRunning) producer(context.Context, string, string) (producer, error) { return r.dial() }

func (c *kafkaClient) post(bodies [][]byte) error {
	confirmed := func(_ *kgo.Record, err error) { c.note(err) }
	for _, body := range bodies {
		c.client.Produce(context.Background(), kgo.SliceRecord(body), confirmed)
	}
	return c.takeFailure()
}

func (c *kafkaClient) flush() error {
	return errors.Join(c.client.Flush(context.Background()), c.takeFailure())
}

func (c *kafkaClient) one(body []byte) error { return c.send(context.Background(), body) }

// send avoids ProduceSync, which ends the linger, so that concurrent senders would rarely share a batch.
func (c *kafkaClient) send(ctx context.Context, body []byte) error {
	confirmed := make(chan error, 1)
	c.client.Produce(ctx, kgo.SliceRecord(body), func(_ *kgo.Record, err error) { confirmed <- err })
	return <-confirmed
}

// consumer fetches a whole window at once by default, because a member has only one fetch in flight.
func (r *kafkaRunning) consumer(_ context.Context, _, way string) (consumer, error) {
	batch := kgo.ShareMaxRecords(int32(batchOf(way, postWindow)))
	return joinShareGroup(r.addr, r.topic, r.topic, batch, kgo.FetchMaxWait(kafkaFetchWait))
}

// kafkaFetchWait bounds a fetch from an empty topic, behind which the last acks of a run wait.
const kafkaFetchWait = 100 * time.Millisecond

// drain marks each record as done. The client sends those acks with its next fetch.
func (c *kafkaClient) drain(ctx context.Context, take func([]byte)) error {
	for ctx.Err() == nil {
		fetches := c.client.PollFetches(ctx)
		if err := fetches.Err(); err != nil && ctx.Err() == nil {
			return err
		}
		for record := range fetches.RecordsAll() {
			take(record.Value)
			record.Ack(kgo.AckAccept)
		}
	}
	return c.flushAcks(context.Background())
}

func (c *kafkaClient) flushAcks(ctx context.Context) error {
	return errors.Join(c.client.FlushAcks(ctx), c.takeFailure())
}

func (r *kafkaRunning) ownClient(context.Context, string, string) (ownClient, error) { return r.dial() }

// work runs one poll loop, which calls the handler sequentially.
func (c *kafkaClient) work(ctx context.Context, _ int, handle func([]byte)) error {
	member, err := joinShareGroup(c.addr, c.topic, c.topic, kgo.FetchMaxWait(kafkaFetchWait))
	if err != nil {
		return err
	}
	defer member.close()
	return member.drain(ctx, handle)
}
