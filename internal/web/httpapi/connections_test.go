package httpapi

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// open connects, and writes the beginning of a request.
func (w *world) open(text string) net.Conn {
	c, err := w.listener.dial()
	must(w.t, err)
	w.t.Cleanup(func() { c.Close() })
	_, err = io.WriteString(c, text)
	must(w.t, err)
	return c
}

// responseOn reads the response to a send from a connection of open.
func (w *world) responseOn(c net.Conn) *response {
	w.t.Helper()
	began, request := time.Now(), w.newRequest("POST "+jobs+"/messages", nil)
	raw, err := http.ReadResponse(bufio.NewReader(c), request)
	r := w.read(request, raw, err)
	r.took = time.Since(began)
	return r
}

func sendHeader(bodyBytes int, headers ...string) string {
	headers = append(headers, "Host: localhost", fmt.Sprint("Content-Length: ", bodyBytes))
	return "POST " + jobs + "/messages HTTP/1.1\r\n" + strings.Join(headers, "\r\n") + "\r\n\r\n"
}

func TestSlowSenders(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		began := time.Now()
		if _, err := io.ReadAll(w.open("POST /v1/top")); err != nil || time.Since(began) != headerTime {
			t.Errorf("a slow header was ended after %v: %v", time.Since(began), err)
		}
		w.responseOn(w.open(sendHeader(10)+"12345")).want(408, notStored).after(bodyTime)

		w.open(sendHeader(10) + "12345").Close()
		broken := "POST " + jobs + "/messages HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nx\r\nzz\r\n"
		w.responseOn(w.open(broken)).want(400, notStored)
		w.wantStored(0)
	})
}

func TestErrorsDoNotWaitForALargeBody(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.addUser("ada")
		w.responseOn(w.open(sendHeader(1<<20))).want(401, notStored).after(0)
		w.responseOn(w.open(sendHeader(1<<40, as("ada")))).want(413, notStored).after(0)
	})
}

func TestMemoryOfBodies(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		const room = 1 << 20
		if !w.api.bodies.TryAcquire(budgetBytes - room) {
			t.Fatal("the budget is in use")
		}
		for range 20 { // announcing a body takes almost nothing
			w.open(sendHeader(16<<20) + "x")
		}
		large := strings.Repeat("x", room/2)
		waiting := make(chan *response)
		go func() { waiting <- w.post(jobs+"/messages?wait=10s", large) }()
		synctest.Wait()
		w.send(large) // the waiting request has released its body

		stalled := w.open(sendHeader(room/2+1) + large)
		synctest.Wait()
		w.post(jobs+"/messages", large).want(429, "busy", notStored).after(0)
		w.send("small")
		stalled.Close()
		synctest.Wait()
		w.send(large)
		(<-waiting).want(202)
	})
}

func TestReadersThatStall(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		const size = 100_000
		defer w.work(emit(0, strings.Repeat("o", size)))()
		path := w.send(strings.Repeat("x", size))
		synctest.Wait()
		for _, target := range []string{path + "/output", path} {
			c := w.open("GET " + target + " HTTP/1.1\r\nHost: localhost\r\n\r\n")
			for range 4 { // a slow reader stays connected
				_, err := c.Read(make([]byte, 1000))
				must(t, err)
				time.Sleep(stallTime - 2*stallCheckEvery)
				if target != path {
					break // the output would expire
				}
			}
			time.Sleep(4 * stallCheckEvery)
			if _, err := c.Read(make([]byte, 1)); err != io.EOF {
				t.Errorf("%s: the connection is still open: %v", target, err)
			}
			w.do("GET " + path).want(200)
		}
	})
}

func TestTooManyConnections(t *testing.T) {
	const limit = 3
	simulate(t, func(t *testing.T, w *world) {
		path := w.send("x")
		var waiting []<-chan *response
		for range limit {
			waiting = append(waiting, w.begin("GET "+path+"/result?wait=1m"))
		}
		var callers sync.WaitGroup
		for range 3 * excessConnections {
			callers.Go(func() {
				w.responseOn(w.open(sendHeader(1)+"x")).want(429, "too_many_connections", notStored).after(0)
			})
		}
		callers.Wait()
		for _, r := range waiting {
			(<-r).want(202).after(time.Minute)
		}
		w.http.CloseIdleConnections()
		synctest.Wait()

		for range limit { // silent connections give way
			w.open("P")
		}
		time.Sleep(minIdleTime)
		w.send("x")
		w.wantStored(2)
	}, func(o *Options) { o.MaxConnections = limit })
}

func TestConnectionLimit(t *testing.T) {
	for files, want := range map[int]int{1024: 128, 4096: 256, 12_000: 256, 20_000: 8000, 22_000: 10_000} {
		if got := connectionLimit(files); got != want {
			t.Errorf("%d files allow %d connections, want %d", files, got, want)
		}
	}
}

func TestStuckReadersHarmOnlyThemselves(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		const size, streams = 100_000, 5
		stop := w.work(emit(0, strings.Repeat("o", size)))
		path := w.send("x")
		time.Sleep(time.Second)
		stop()
		w.api.responses.freeBytes = streams * size
		var stuck []net.Conn
		for range streams {
			c := w.open("GET " + path + "/output HTTP/1.1\r\nHost: localhost\r\n\r\n")
			_, err := c.Read(make([]byte, 1000)) // the header
			must(t, err)
			synctest.Wait()
			stuck = append(stuck, c)
		}
		defer w.work(obey)()
		result := strings.Repeat("r", 20_000)
		w.post(jobs+"/messages?wait=5s", result).want(200, result).after(0)
		for i, c := range stuck {
			if _, err := c.Read(make([]byte, 1)); (err == io.EOF) != (i == 0) {
				t.Errorf("stream %d: %v; only the oldest should be closed", i, err)
			}
		}
	})
}

func TestHeadAndHealthChecks(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		path := w.send("x")
		for target, status := range map[string]int{path: 200, path + "/result": 202, path + "/output": 200, openAPIPath: 200} {
			w.do("HEAD " + target).want(status).after(0)
		}
		w.do("HEAD " + jobs + "/messages").want(405)
		w.addUser("ada")
		w.do("GET /readyz", "Host: 192.0.2.1").want(200)
		w.loseLeader()
		w.do("GET /readyz").want(503).after(0)
		w.do("HEAD /healthz").want(200)
	})
}

func TestHealthChecksAnswerOptions(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.do("OPTIONS /readyz").want(200)
		if allowed := w.do("POST /readyz").want(405).header.Get("Allow"); allowed != "GET, HEAD, OPTIONS" {
			t.Errorf("the allowed methods are %q", allowed)
		}
		w.loseLeader()
		w.do("OPTIONS /readyz").want(503)
		w.do("OPTIONS /healthz").want(200)
	})
}
