package client

import (
	"context"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/client/internal/flow"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/protocol"
)

// fullRun returns a POP answer with one run of the maximum length, whose messages have bodies of 1 KiB.
func fullRun() *protocol.PopAnswer { return fullRunOf(codec.Message{Body: make([]byte, 1024)}) }

func fullRunOf(m codec.Message) *protocol.PopAnswer {
	record := func(i int) []byte { return messageRecord(nil, uint64(i), m) }
	a := popAnswer(record(0))
	a.Rows[0].Receipt[protocol.ReceiptVersionAt] = protocol.RunReceiptVersion
	for i := 1; i < protocol.MaxPopMessages; i++ {
		r := record(i)
		a.Members = append(a.Members, protocol.RunMember{
			RecordOffset: uint32(len(a.Records)), RecordLength: uint32(len(r)), Tail: make([]byte, protocol.ReceiptTailBytes),
		})
		a.Records = append(a.Records, r...)
	}
	return a
}

// Beyond its share of the pop's answer, a job needs only what its handler may keep: a Delivery, a receipt and a
// context. A compressed job needs no more than an uncompressed one.
func TestJobAllocatesOnlyWhatItsHandlerMayKeep(t *testing.T) {
	if testsize.RaceDetector {
		t.Skip("the race detector makes pools drop their contents")
	}
	plain := codec.Message{Body: append(randomBody(testsize.Rand(t), 700), make([]byte, 324)...)}
	packed := plain
	ok(t, packed.Compress(codec.S2))
	answerBytes := len(fullRunOf(plain).Append(nil))
	t.Run("plain", func(t *testing.T) { checkAllocationsPerJob(t, fullRunOf(plain), answerBytes) })
	t.Run("compressed", func(t *testing.T) { checkAllocationsPerJob(t, fullRunOf(packed), answerBytes) })
}

// checkAllocationsPerJob runs a worker whose pops all get answer, and allows it answerBytes for each pop.
func checkAllocationsPerJob(t *testing.T, answer *protocol.PopAnswer, answerBytes int) {
	const (
		maxBytes, maxObjects = 530, 1.25
		perPop               = protocol.MaxPopMessages
		warmUp, measured     = 10 * perPop, 100 * perPop
	)
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1)) // each further processor would fill a pool of its own
	synctest.Test(t, func(t *testing.T) {
		broker := &sink{pop: answer.Append(nil)}
		c, err := Dial(t.Context(), "", Options{Dialer: dialMemory(broker)})
		ok(t, err)
		defer c.Close()

		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		var before, after runtime.MemStats
		handled := 0
		ok(t, c.Consumer("g", "t", ConsumerOptions{Prefetch: -1}).Run(ctx, func(_ context.Context, d *Delivery) error {
			switch handled % perPop { // the jobs of one pop share one ack, however the goroutines are scheduled
			case 0:
				time.Sleep(2 * flow.GatherTime)
			case 1:
				synctest.Wait()
			}
			switch handled++; handled {
			case warmUp:
				runtime.ReadMemStats(&before)
			case warmUp + measured:
				runtime.ReadMemStats(&after)
				stop()
			}
			_, err := d.Body()
			return err
		}))

		bytes := float64(after.TotalAlloc-before.TotalAlloc)/measured - float64(answerBytes)/perPop
		objects := float64(after.Mallocs-before.Mallocs) / measured
		t.Logf("a job allocates %.0f bytes in %.2f objects", bytes, objects)
		if bytes > maxBytes || objects > maxObjects {
			t.Errorf("want at most %v bytes in %v objects", maxBytes, maxObjects)
		}
	})
}
