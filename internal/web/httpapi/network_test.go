package httpapi

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/system/cpusteal"
	"github.com/leasemq/leasemq/internal/system/loginlimit"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/netserver"
)

// startOnNetwork starts a broker that flushes every send, with its real network server, and an API on l. It returns
// the address of the broker's own port.
func startOnNetwork(t testing.TB, l net.Listener) string {
	engine, err := broker.Open(broker.Options{Dir: t.TempDir(), IO: mmaplog.IOStaged, Fsync: mmaplog.SyncAlways, Logger: quiet})
	must(t, err)
	t.Cleanup(func() { engine.Close() })
	server, err := netserver.Listen(netserver.Options{
		Listen: "127.0.0.1:0", Logger: quiet, NewHandler: func(wake func()) netserver.Handler { return engine.NewLoop(wake) },
	})
	must(t, err)
	t.Cleanup(func() { server.Shutdown(context.Background()) })
	api := Start(Options{
		Listener: l, MaxConnections: maxConnections, LoginLimit: loginlimit.New(quiet), Logger: quiet,
		HasLeader:    func() bool { return true },
		DefaultGroup: engine.DefaultGroup,
		MayLook:      engine.MayLook,
		Connect:      func(_ context.Context, caller string) (net.Conn, error) { return server.Connect(caller) },
	})
	t.Cleanup(api.Shutdown)
	return server.Addr().String()
}

func TestOtherMachinesNeedAUser(t *testing.T) {
	t.Parallel()
	l := newPipeListener()
	addr := startOnNetwork(t, l)
	w := &world{t: t, listener: l, http: &http.Client{Transport: &http.Transport{
		DisableKeepAlives: true, DialContext: func(context.Context, string, string) (net.Conn, error) { return l.dial() },
	}}}
	path := w.post(jobs+"/messages?create=true", "x").want(201).header.Get("Location")
	w.send("x", as("ada")) // a local login with the same password has all rights

	l.caller.Store(new("192.0.2.7:1"))
	for _, line := range everyRoute(t, path) {
		w.roundTrip(w.newRequest(line, strings.NewReader("{}"), "X-Forwarded-For: 127.0.0.1")).want(401)
		w.roundTrip(w.newRequest(line, strings.NewReader("{}"), as("ada"))).want(401)
	}
	w.responseOn(w.open(sendHeader(1<<20, as("ada")))).want(401) // the body is not read first

	operator, err := client.Dial(t.Context(), addr, client.Options{Login: client.NoLogin, Logger: quiet})
	must(t, err)
	defer operator.Close()
	must(t, admin.AddUser(t.Context(), operator, "ada", passwordOf("ada"), nil))
	w.do("GET "+path, as("ada")).want(200)
}

// A client that sends its whole body before it reads must not get a reset instead of the error.
func TestErrorSurvivesALargeUpload(t *testing.T) {
	t.Parallel()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	startOnNetwork(t, l)
	c, err := net.Dial("tcp", l.Addr().String())
	must(t, err)
	defer c.Close()
	const size = 17 << 20
	_, err = io.WriteString(c, sendHeader(size)+strings.Repeat("x", size))
	must(t, err)
	(&world{t: t}).responseOn(c).want(413, notStored)
}

// BenchmarkFlushedSends compares HTTP with the binary protocol. For each, 64 connections send one message of 128 bytes
// at a time, and wait until it is flushed. An iteration is 5 seconds of each, so use -benchtime 5x for five rounds.
// The callers run in the broker's process, and the data directory is in TMPDIR.
func BenchmarkFlushedSends(b *testing.B) {
	const connections, bodyBytes = 64, 128
	defer cpusteal.Now().ReportTo(b)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(b, err)
	addr, body := startOnNetwork(b, l), strings.Repeat("x", bodyBytes)
	var binary, overHTTP load
	for i := range connections {
		c, err := client.Dial(b.Context(), addr, client.Options{Login: client.NoLogin, Logger: quiet})
		must(b, err)
		defer c.Close()
		if i == 0 {
			must(b, c.CreateTopicWith(b.Context(), "jobs", client.TopicOptions{Queues: 8}))
		}
		producer, m := c.Producer(client.ProducerOptions{}), &client.Message{Topic: "jobs", Body: []byte(body)}
		binary.senders = append(binary.senders, func() error {
			_, err := producer.Send(context.Background(), m)
			return err
		})

		conn, err := net.Dial("tcp", l.Addr().String())
		must(b, err)
		defer conn.Close()
		overHTTP.senders = append(overHTTP.senders, httpSender(conn, []byte(sendHeader(bodyBytes)+body)))
	}
	for b.Loop() {
		binary.run(b, 5*time.Second)
		overHTTP.run(b, 5*time.Second)
	}
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(binary.rate(), "binary-sends/s")
	b.ReportMetric(overHTTP.rate(), "http-sends/s")
	b.ReportMetric(overHTTP.rate()/binary.rate(), "http/binary")
}

// httpSender returns a function that makes a request on c. Like other HTTP load generators, it writes prepared bytes,
// because http.Client would take more CPU time than the server.
func httpSender(c net.Conn, request []byte) func() error {
	from := bufio.NewReader(c)
	return func() error {
		if _, err := c.Write(request); err != nil {
			return err
		}
		r, err := http.ReadResponse(from, nil)
		if err != nil {
			return err
		}
		if r.StatusCode != http.StatusCreated {
			return fmt.Errorf("a send got the status %s", r.Status)
		}
		return r.Body.Close() // this reads the body to its end
	}
}

// load is a set of concurrent senders, and what they have achieved.
type load struct {
	senders []func() error
	sent    atomic.Int64
	took    time.Duration
}

func (l *load) run(b *testing.B, d time.Duration) {
	began := time.Now()
	var running sync.WaitGroup
	for _, send := range l.senders {
		running.Go(func() {
			for time.Since(began) < d {
				if err := send(); err != nil {
					b.Error(err)
					return
				}
				l.sent.Add(1)
			}
		})
	}
	running.Wait()
	l.took += time.Since(began)
}

func (l *load) rate() float64 { return float64(l.sent.Load()) / l.took.Seconds() }

func TestHalfClosedConnectionGetsItsResponse(t *testing.T) {
	t.Parallel()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	startOnNetwork(t, l)
	w := &world{t: t}
	do := func(line string) *response {
		c, err := net.Dial("tcp", l.Addr().String())
		must(t, err)
		defer c.Close()
		_, err = io.WriteString(c, line+" HTTP/1.1\r\nHost: localhost\r\n\r\n")
		must(t, err)
		must(t, c.(*net.TCPConn).CloseWrite())
		request := w.newRequest(line, nil)
		raw, err := http.ReadResponse(bufio.NewReader(c), request)
		return w.read(request, raw, err)
	}
	path := do("POST " + jobs + "/messages?create=true&delay=1h").want(201).header.Get("Location")
	do("GET "+path+"/result?wait=5m").want(202, "closed its side")
	do("POST " + path + "/cancel").want(200)
	wantEvents(t, do("GET "+path+"/output").events(), `"ending":"cancelled"`)
}
