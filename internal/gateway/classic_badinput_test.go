package gateway

import (
	"crypto/tls"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/internal/config/certificate"
	"github.com/leasemq/leasemq/internal/gateway/remoting"
	"github.com/leasemq/leasemq/protocol"
)

func TestMalformedFrameClosesOnlyItsConnection(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		q, job := g.runningJob()
		bad, began := g.classicClient(), time.Now()
		io.WriteString(bad.conn, "\x00\x00\x00\x10\x00\xff\xff\xff")
		if <-bad.closed; time.Since(began) > 0 {
			w.Errorf("the connection stayed open for %v", time.Since(began))
		}
		g.wantMetric(`refused_connections_total{reason="malformed"} 1`)
		q.finish(job)
		q.commit()
		g.wantAcked(1)
	})
}

func TestBadClassicRequestsAreRefusedWithTheReason(t *testing.T) {
	inWorld(t, func(w *world, g *testGateway) {
		const createTopic = 17
		c, largest := g.classicClient(), strings.Repeat("x", protocol.MaxBodyBytes)
		w.wantResponse(c.call(createTopic, ""), remoting.Unsupported, "mqadmin")
		w.wantResponse(c.call(remoting.CheckFilter, "{}"), remoting.BadFilter, "SQL")
		w.wantResponse(c.call(remoting.Heartbeat, "{"), remoting.Illegal, "cannot be decoded")
		w.wantResponse(c.call(remoting.CommitOffset, "", "queueId", 32), remoting.Illegal, "queueId")
		w.wantResponse(c.call(remoting.EndTransaction, "", "transactionId", "1"), remoting.Illegal, "transaction id")
		w.wantResponse(c.trySend("x", "REPLY_TO_CLIENT=me"), remoting.Unsupported, "request and reply")
		w.wantResponse(c.trySend("x", "", "topic", "space%orders"), remoting.Illegal, "topic")
		w.wantResponse(c.trySend("x", "", "ns", "space"), remoting.Illegal, "namespaces")
		w.wantResponse(c.trySend("x", "", "sysFlag", remoting.Compressed), remoting.Illegal, "decompressed")
		w.wantResponse(c.trySend(largest+"x", ""), remoting.Illegal, "4194304")
		w.wantResponse(c.trySend(largest+largest, ""), remoting.Illegal, "4194304")
		g.wantLog("mqadmin")
		g.wantLog("request and reply")
		c.sendBodies(largest)
		c.openQueue(0).wantJob(largest, time.Second)
	})
}

func (c *classicClient) sign(key, secret string) *classicClient {
	return c.with(func(s *classicSettings) { s.key, s.secret = key, secret })
}

func TestClassicClientsNeedAnAccessKeyAndCannotGuessIt(t *testing.T) {
	inWorld(t, func(w *world, _ *testGateway) {
		g := w.startGatewayWithKey("K")
		shop, guesser := g.classicClient().sign("K", "secret"), g.classicClient()
		shop.sendBodies("first")
		w.wantResponse(guesser.trySend("x", ""), remoting.NoPermission, "access key")
		w.wantResponse(guesser.sign("K", "wrong").trySend("x", ""), remoting.NoPermission, "access key")
		for range 20 {
			guesser.trySend("x", "")
		}
		w.wantResponse(guesser.sign("K", "secret").trySend("x", ""), remoting.Busy, "too many")
		shop.openQueue(0).wantJob("first", time.Second)
	})
}

func TestWaitingPullOfARemovedKeyGetsNoJob(t *testing.T) {
	inWorld(t, func(w *world, _ *testGateway) {
		g := w.startGatewayWithKey("OLD")
		q := g.classicClient().sign("OLD", "secret").openQueue(0)
		response := q.beginPull(15 * time.Second)
		time.Sleep(time.Second)
		g.SetKeys(w.rootKeys("NEW"))
		g.classicClient().sign("NEW", "secret").sendBodies("first")
		w.wantResponse(<-response, remoting.NoMessage, "")
		w.wantResponse(q.tryPull(time.Second), remoting.NoPermission, "access key")
	})
}

func TestClassicClientsUseTLSWhereItIsRequired(t *testing.T) {
	inWorld(t, func(w *world, _ *testGateway) {
		authority, err := certificate.NewAuthority("test", time.Hour)
		w.check(err)
		pair, err := authority.Broker("gateway", []string{"localhost"}, time.Hour)
		w.check(err)
		cert, err := tls.X509KeyPair(pair.Certificate, pair.Key)
		w.check(err)
		g := w.startGateway(func(o *Options) {
			o.Plaintext, o.TLS = false, &tls.Config{Certificates: []tls.Certificate{cert}}
		})
		w.wantResponse(g.classicClient().trySend("x", ""), noResponse, "")
		w.classicClientOn(tls.Client(g.dial(), &tls.Config{InsecureSkipVerify: true})).sendBodies("first")
	})
}

func TestKeyFileMayBeginWithAByteOrderMark(t *testing.T) {
	inWorld(t, func(w *world, _ *testGateway) {
		g := w.startGatewayWithKey("\ufeffK")
		g.classicClient().sign("K", "secret").sendBodies("first")
	})
}
