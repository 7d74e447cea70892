package gateway

import (
	"context"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/gateway/grpcapi"
	"github.com/leasemq/leasemq/internal/gateway/wire"
)

const testPassword = "a long password"

// rootKeys returns the access key name, whose secret is "secret", for the user root.
func (w *world) rootKeys(name string) *Keys {
	keys, err := ParseKeys(name + " secret root " + testPassword)
	w.check(err)
	return keys
}

func (w *world) startGatewayWithKey(name string) *testGateway {
	right, err := admin.ParseRight("send,consume,manage *")
	w.check(err)
	w.check(admin.AddUser(w.Context(), w.admin, "root", testPassword, nil, right))
	return w.startGateway(func(o *Options) { o.Keys = w.rootKeys(name) })
}

func TestUnfinishedCallsWithoutAKeyAreLimited(t *testing.T) {
	inWorld(t, func(w *world, _ *testGateway) {
		g := w.startGatewayWithKey("K")
		stranger := g.client("stranger")
		ctx, cancel := context.WithCancel(stranger.context())
		defer cancel()
		for range grpcapi.MaxUnsigned / 2 {
			stranger.open(ctx, "ReceiveMessage")
			stranger.open(ctx, "ChangeInvisibleDuration")
		}
		synctest.Wait()
		err := g.client("other").try("SendMessage", new(wire.SendRequest), new(wire.SendReply))
		if status.Code(err) != codes.Unauthenticated {
			w.Errorf("a call above the limit ended with %v", err)
		}
		g.client("shop").sign("K", "secret").sendBodies("job")

		cancel()
		synctest.Wait()
		for range 2 * grpcapi.MaxUnsigned {
			w.wantStatus(stranger.trySend(stranger.message("x")).Status, wire.Code_UNAUTHORIZED, "access key")
			synctest.Wait()
		}
	})
}

func TestRemovedKeyCannotUseItsOpenTelemetryStream(t *testing.T) {
	inWorld(t, func(w *world, _ *testGateway) {
		g := w.startGatewayWithKey("OLD")
		c := g.client("worker").sign("OLD", "secret")
		stream := c.open(c.context(), "Telemetry")
		synctest.Wait()
		g.SetKeys(w.rootKeys("NEW"))
		w.check(stream.SendMsg(&wire.Command{Command: &wire.Command_Settings{Settings: consumerSettings()}}))
		if err := stream.RecvMsg(new(wire.Command)); status.Code(err) != codes.Unauthenticated {
			w.Errorf("settings with a removed key got %v", err)
		}
	})
}

func TestRemovedKeyEndsItsLongPoll(t *testing.T) {
	inWorld(t, func(w *world, _ *testGateway) {
		g := w.startGatewayWithKey("OLD")
		time.AfterFunc(time.Second, func() { g.SetKeys(w.rootKeys("NEW")) })
		result, _ := g.client("worker").sign("OLD", "secret").tryReceive(receiveRequest(time.Hour, time.Minute))
		w.wantStatus(result, wire.Code_UNAUTHORIZED, "access key")
	})
}

func TestHeartbeatsSucceedWhileTheBrokerIsDown(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		w.createGroup(func(*client.GroupOptions) {})
		synctest.Wait()
		w.stopBroker()
		synctest.Wait()
		c := g.client("worker")
		for range 20 {
			w.wantOK(c.call("Heartbeat", &wire.GroupRequest{Group: named(testGroup)}))
		}
	})
}

func TestWrongSecretOfOneKeyDoesNotLockOutAnother(t *testing.T) {
	inWorld(t, func(w *world, _ *testGateway) {
		g := w.startGatewayWithKey("K")
		stale := g.client("stale").sign("OLD", "secret")
		for range 20 {
			_ = stale.try("SendMessage", new(wire.SendRequest), new(wire.SendReply))
		}
		g.client("shop").sign("K", "secret").sendBodies("job")
	})
}

func TestShortSecretsAreNamed(t *testing.T) {
	keys, err := ParseKeys("B short root p\nLONG 0123456789abcdef root p\nA 0123456789abcde root p")
	if err != nil {
		t.Fatal(err)
	}
	if got := keys.WithShortSecrets(); !slices.Equal(got, []string{"A", "B"}) {
		t.Errorf("got %v", got)
	}
}

func TestGuesserCannotTellARightSecretFromAWrongOne(t *testing.T) {
	inWorld(t, func(w *world, _ *testGateway) {
		g := w.startGatewayWithKey("K")
		shop, guesser := g.client("shop").sign("K", "secret"), g.client("guesser")
		shop.sendBodies("job")
		for range 2 {
			w.wantStatus(guesser.sign("K", "guess").trySend(guesser.message("x")).Status, wire.Code_UNAUTHORIZED, "access key")
		}
		for _, secret := range []string{"guess", "secret"} {
			err := guesser.sign("K", secret).try("SendMessage", new(wire.SendRequest), new(wire.SendReply))
			if status.Code(err) != codes.ResourceExhausted {
				w.Errorf("the secret %q got %v", secret, err)
			}
		}
		shop.sendBodies("on a connection that has used the key")
		time.Sleep(2 * time.Second)
		guesser.sendBodies("after the penalty")
	})
}

// Each end of a gRPC connection stops reading while too many control items wait for its writer. If that limit is below
// the number of calls and both sockets are full, neither end ever reads again.
func TestThousandSendersOnOneConnectionWithSmallBuffersGetAnswers(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		const senders, sendsEach = 1000, 5
		c := g.client("shop")
		c.sendBodies("creates the topic")
		var sending sync.WaitGroup
		var unanswered atomic.Int32
		for range senders {
			var messages []*wire.Message
			for range sendsEach {
				messages = append(messages, c.message(strings.Repeat("x", 1800)))
			}
			sending.Go(func() {
				for _, m := range messages {
					answer := new(wire.SendReply)
					err := c.try("SendMessage", &wire.SendRequest{Messages: []*wire.Message{m}}, answer)
					if err != nil || answer.Status.GetCode() != wire.Code_OK {
						unanswered.Add(1)
					}
				}
			})
		}
		sending.Wait()
		if n := unanswered.Load(); n > 0 {
			w.Errorf("%d sends were not confirmed", n)
		}
	})
}
