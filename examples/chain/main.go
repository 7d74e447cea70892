// Command chain runs a job after a job (chain.go), and a job after a batch of jobs (batch.go). It processes a video in
// four steps:
//
//	download -> split -> encode (one job for each size) -> publish
//
// Start "leasemq broker" and this program. Then send a video, and stop the program with Ctrl-C:
//
//	leasemq send --topic download holiday.mp4
package main

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"flag"
	"log"
	"os"
	"os/signal"
	"path/filepath"
	"time"

	"golang.org/x/sync/errgroup"
	_ "modernc.org/sqlite"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/protocol"
)

func main() {
	addr := flag.String("addr", "127.0.0.1:7650", "address of the broker")
	path := flag.String("db", filepath.Join(os.TempDir(), "leasemq-chain.db"), "SQLite file for the batches")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	db, err := openDatabase(ctx, *path)
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()
	c, err := client.Dial(ctx, *addr, client.Options{})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	p := &pipeline{db: db, client: c, producer: c.Producer(client.ProducerOptions{})}
	p.work = func(step, input string) error {
		log.Printf("%s %q", step, input)
		return nil
	}
	if err := p.createTopics(ctx); err != nil {
		log.Fatal(err)
	}
	log.Print("waiting for videos; send one with: leasemq send --topic download holiday.mp4")
	if err := p.run(ctx); err != nil {
		log.Fatal(err)
	}
}

func openDatabase(ctx context.Context, path string) (*sql.DB, error) {
	db, err := sql.Open("sqlite", "file:"+path+"?_pragma=busy_timeout(10000)&_pragma=journal_mode(wal)")
	if err != nil {
		return nil, err
	}
	if _, err := db.ExecContext(ctx, schema); err != nil {
		return nil, errors.Join(err, db.Close())
	}
	return db, nil
}

// pipeline has a topic for each step, and a group of the same name.
type pipeline struct {
	db       *sql.DB
	client   *client.Client
	producer *client.Producer
	work     func(step, input string) error // does the actual work of a step; like any handler, it may run twice
}

func (p *pipeline) handlers() map[string]client.Handler {
	return map[string]client.Handler{"download": p.download, "split": p.split, "encode": p.encode, "publish": p.publish}
}

func (p *pipeline) createTopics(ctx context.Context) error {
	for step := range p.handlers() {
		// The keys must outlast the retries of the step before, which take about 18 hours with the profile "jobs".
		err := p.client.CreateTopicWith(ctx, step, client.TopicOptions{Queues: 1, UniqueKeyFor: 24 * time.Hour})
		if refused, ok := errors.AsType[*client.StatusError](err); ok && refused.Status == protocol.TopicExists {
			continue
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// run runs the workers of all steps and the relay of the outbox until ctx ends.
func (p *pipeline) run(ctx context.Context) error {
	group, ctx := errgroup.WithContext(ctx)
	for step, handler := range p.handlers() {
		consumer := p.client.Consumer(step, step, client.ConsumerOptions{Create: true, Workers: 4})
		group.Go(func() error { return consumer.Run(ctx, handler) })
	}
	for ctx.Err() == nil {
		sent, err := relayOne(ctx, p.db, p.producer)
		if err != nil && ctx.Err() == nil {
			log.Print("outbox: ", err)
		}
		if !sent {
			time.Sleep(100 * time.Millisecond)
		}
	}
	return group.Wait()
}

func (p *pipeline) download(ctx context.Context, d *client.Delivery) error {
	video, err := d.Body()
	if err != nil {
		return err
	}
	if err := p.work("download", string(video)); err != nil {
		return err
	}
	return sendNext(ctx, p.producer, d, "split", client.Message{Topic: "split", Body: video})
}

func (p *pipeline) split(ctx context.Context, d *client.Delivery) error {
	video, err := d.Body()
	if err != nil {
		return err
	}
	b := batch{id: d.ID.String(), childTopic: "encode", finalTopic: "publish", finalBody: video}
	for _, size := range []string{"480p", "720p", "1080p"} {
		b.inputs = append(b.inputs, string(video)+" "+size)
	}
	return startBatch(ctx, p.db, b)
}

func (p *pipeline) encode(ctx context.Context, d *client.Delivery) error {
	body, err := d.Body()
	if err != nil {
		return err
	}
	var c child
	if err := json.Unmarshal(body, &c); err != nil {
		return client.ErrReject(err.Error())
	}
	if err := p.work("encode", c.Input); err != nil {
		return err
	}
	return finishChild(ctx, p.db, c)
}

func (p *pipeline) publish(_ context.Context, d *client.Delivery) error {
	video, err := d.Body()
	if err != nil {
		return err
	}
	return p.work("publish", string(video))
}
