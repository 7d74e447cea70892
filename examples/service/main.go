// Command service accepts webhooks at POST /hooks, and delivers each one to a target, with 25 attempts. It may start
// before its broker, and GET /readyz says whether the broker answers.
//
//	go run ./examples/service --target http://127.0.0.1:9000/events
//	curl --json '{"order": 7}' http://127.0.0.1:8080/hooks
package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"os/signal"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/leasemq/leasemq/client"
)

const (
	topic        = "webhooks"
	maxBodyBytes = 1 << 20
	timeout      = 5 * time.Second // of each request, send and delivery
	probeTimeout = 900 * time.Millisecond
)

func main() {
	listen := flag.String("listen", "127.0.0.1:8080", "address of this service")
	target := flag.String("target", "http://127.0.0.1:9000/events", "URL that gets the webhooks")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	c, err := client.Dial(ctx, cmp.Or(os.Getenv("LEASEMQ_ADDR"), "127.0.0.1:7650"), client.Options{ConnectInBackground: true})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	listener, err := net.Listen("tcp", *listen)
	if err != nil {
		log.Fatal(err)
	}
	if err := run(ctx, c, listener, *target); err != nil {
		log.Fatal(err)
	}
}

// run serves until ctx ends, and then finishes the deliveries and requests that have begun.
func run(ctx context.Context, c *client.Client, listener net.Listener, target string) error {
	mux := http.NewServeMux()
	mux.Handle("POST /hooks", accept(c.Producer(client.ProducerOptions{Create: true})))
	mux.HandleFunc("GET /readyz", func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithTimeout(r.Context(), probeTimeout)
		defer cancel()
		if c.Ping(ctx) != nil {
			http.Error(w, "the broker does not answer", http.StatusServiceUnavailable)
		}
	})
	server := &http.Server{Handler: http.TimeoutHandler(mux, timeout, "try again later"), ReadTimeout: timeout}
	parts, ctx := errgroup.WithContext(ctx)
	parts.Go(func() error { return c.Work(ctx, "delivery", topic, deliver(target), client.Handlers(8)) })
	parts.Go(func() error {
		if err := server.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
			return err
		}
		return nil
	})
	<-ctx.Done()
	return errors.Join(server.Shutdown(context.Background()), parts.Wait())
}

// accept answers 202 only when the broker has stored the webhook.
func accept(producer *client.Producer) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxBodyBytes))
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		if _, err := producer.Send(r.Context(), &client.Message{Topic: topic, Body: body}); err != nil {
			log.Print(err)
			http.Error(w, "try again later", http.StatusServiceUnavailable)
			return
		}
		w.WriteHeader(http.StatusAccepted)
	}
}

// deliver posts a webhook to target. An error makes the broker retry it after a back-off.
func deliver(target string) client.Handler {
	// A followed redirect would turn the POST into a GET without its body.
	web := &http.Client{Timeout: timeout, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
	return func(ctx context.Context, d *client.Delivery) error {
		body, err := d.Body()
		if err != nil {
			return err
		}
		request, err := http.NewRequestWithContext(ctx, http.MethodPost, target, bytes.NewReader(body))
		if err != nil {
			return err
		}
		request.Header.Set("Content-Type", "application/json")
		request.Header.Set("Idempotency-Key", d.ID.String()) // a job can run twice
		response, err := web.Do(request)
		if err != nil {
			return err
		}
		defer response.Body.Close()
		if response.StatusCode >= http.StatusMultipleChoices {
			return fmt.Errorf("the target answered %s", response.Status)
		}
		return nil
	}
}
