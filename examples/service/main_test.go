package main

import (
	"context"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/client"
)

// start runs the service. stop does what SIGTERM does, and waits for the end.
func start(t *testing.T, c *client.Client, target string) (url string, stop func()) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- run(ctx, c, listener, target) }()
	return "http://" + listener.Addr().String(), func() {
		cancel()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	}
}

func wantStatus(t *testing.T, want int, method, url, body string) {
	t.Helper()
	request, _ := http.NewRequest(method, url, strings.NewReader(body))
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		t.Fatal(err)
	}
	response.Body.Close()
	if response.StatusCode != want {
		t.Fatalf("%s %s: %s", method, url, response.Status)
	}
}

func TestAcceptedWebhooksSurviveAFailingTargetAndARestart(t *testing.T) {
	const hooks = 20
	c := brokertest.Start(t)
	delivered := make(chan string, 2*hooks)
	mux := http.NewServeMux()
	mux.HandleFunc("POST /events", func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		delivered <- string(body)
	})
	target := httptest.NewServer(mux)
	defer target.Close()

	url, stop := start(t, c, target.URL+"/missing")
	wantStatus(t, http.StatusOK, "GET", url+"/readyz", "")
	missing := map[string]bool{}
	for i := range hooks {
		wantStatus(t, http.StatusAccepted, "POST", url+"/hooks", strconv.Itoa(i))
		missing[strconv.Itoa(i)] = true
	}
	stop()

	_, stop = start(t, c, target.URL+"/events")
	defer stop()
	for len(missing) > 0 {
		select {
		case body := <-delivered:
			delete(missing, body)
		case <-time.After(time.Minute):
			t.Fatalf("not delivered: %v", missing)
		}
	}
}

func TestServiceStartsWithoutItsBrokerButIsNotReady(t *testing.T) {
	down := func(context.Context, string) (net.Conn, error) { return nil, net.ErrClosed }
	c, err := client.Dial(t.Context(), "broker", client.Options{ConnectInBackground: true, Dialer: down})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	url, stop := start(t, c, "")
	defer stop()
	wantStatus(t, http.StatusServiceUnavailable, "GET", url+"/readyz", "")
}
