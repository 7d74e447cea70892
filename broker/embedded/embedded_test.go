package embedded_test

import (
	"context"
	"errors"
	"log/slog"
	"testing"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/broker/embedded"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/mmaplog"
)

func optionsFor(dir string) broker.Options {
	return broker.Options{Dir: dir, SegmentBytes: 4 << 20, RingBytes: 4 << 20, Logger: slog.New(slog.DiscardHandler)}
}

func start(t *testing.T, o embedded.Options) *embedded.Broker {
	t.Helper()
	b, err := embedded.Start(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { b.Close() })
	return b
}

func send(ctx context.Context, c *client.Client) (client.SendResult, error) {
	return c.Producer(client.ProducerOptions{Create: true}).Send(ctx, &client.Message{Topic: "orders"})
}

func TestAnotherClientFindsAJobAfterARestart(t *testing.T) {
	dir := testdir.New(t)
	first := start(t, embedded.Options{Broker: optionsFor(dir)})
	sent, err := send(t.Context(), first.Client())
	if err := errors.Join(err, first.Close(), first.Close()); err != nil || first.Addr() != "" {
		t.Fatalf("the first broker has the address %q and the error %v", first.Addr(), err)
	}
	second := start(t, embedded.Options{Broker: optionsFor(dir), Listen: "127.0.0.1:0"})
	c, err := client.Dial(t.Context(), second.Addr(), client.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if job, err := c.InspectJob(t.Context(), client.JobRef{ID: sent.ID}); err != nil || job.Topic != "orders" {
		t.Errorf("got %+v and %v, want the job", job, err)
	}
}

func TestFailedStartUnlocksTheDirectory(t *testing.T) {
	dir := testdir.New(t)
	if _, err := embedded.Start(t.Context(), embedded.Options{Broker: optionsFor(dir), Listen: "127.0.0.1:-1"}); err == nil {
		t.Fatal("the broker listens on an invalid port")
	}
	start(t, embedded.Options{Broker: optionsFor(dir)})
}

// nearlyFull is a disk of 500 GiB with 100 MiB of free space.
type nearlyFull struct{ mmaplog.FS }

func (nearlyFull) Space(string) (free, total int64, _ error) { return 100 << 20, 500 << 30, nil }

func TestDefaultOptionsRefuseSendsOnANearlyFullDisk(t *testing.T) {
	for watermark, want := range map[int]error{0: client.ErrStoreFull, broker.NoWatermark: nil} {
		o := optionsFor(testdir.New(t))
		o.Internal.FS, o.Watermark = nearlyFull{mmaplog.OS}, watermark
		if _, err := send(t.Context(), start(t, embedded.Options{Broker: o}).Client()); !errors.Is(err, want) {
			t.Errorf("with the watermark %d, the send returned %v, want %v", watermark, err, want)
		}
	}
}
