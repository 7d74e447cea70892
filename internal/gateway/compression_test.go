package gateway

import (
	"bytes"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/codec"
)

func TestOnlySmallBodiesAreCompressedUnlessThatIsTurnedOff(t *testing.T) {
	for name, x := range map[string]struct {
		compression client.Compression
		bodyBytes   int
		shrinks     bool
	}{
		"small":      {client.CompressDefault, 4096, true},
		"large":      {client.CompressDefault, 4097, false},
		"turned off": {client.CompressNone, 4096, false},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(w *world, _ *testGateway) {
				c := w.startGateway(func(o *Options) { o.Compression = x.compression }).consumer("a")
				body := strings.Repeat("x", x.bodyBytes)
				c.sendBodies(body, body)
				var positions []uint64
				topics, err := w.admin.ListTopics(w.Context())
				w.check(err)
				for queue := range int(topics[0].Queues) {
					page, err := w.admin.Peek(w.Context(), testTopic, queue, 0, 2)
					w.check(err)
					for _, m := range page.Messages {
						_, position := codec.MessageID(m.ID).Birth()
						positions = append(positions, position)
					}
				}
				logBytes := int(max(positions[0], positions[1]) - min(positions[0], positions[1]))
				if (logBytes < len(body)) != x.shrinks {
					w.Errorf("a body of %d bytes takes %d in the log", len(body), logBytes)
				}
				w.wantBodies(c.receiveAll(receiveRequest(time.Hour, time.Second)), body, body)
			})
		})
	}
}

func TestAReceiveIsLimitedByTheExpandedSizeOfItsBodies(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		const numBodies, bodyBytes, bodiesPerReply = 5, 3 << 19, 2
		c := g.consumer("a")
		producer := w.admin.Producer(client.ProducerOptions{Create: true})
		for i := range numBodies {
			body := bytes.Repeat([]byte{byte(i)}, bodyBytes)
			_, err := producer.Send(w.Context(), &client.Message{Topic: testTopic, Queue: new(0), Body: body})
			w.check(err)
		}
		for next := 0; next < numBodies; {
			got := c.receive(time.Hour, time.Second)
			if want := min(bodiesPerReply, numBodies-next); len(got) != want {
				w.Fatalf("a reply has %d messages, want %d", len(got), want)
			}
			for _, m := range got {
				if int(m.Body[0]) != next || m.Header.GetAttempt() != 1 {
					w.Errorf("got message %d in attempt %d, want the first attempt of %d", m.Body[0], m.Header.GetAttempt(), next)
				}
				next++
			}
		}
	})
}
