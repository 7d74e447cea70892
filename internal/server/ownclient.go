package server

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"sync/atomic"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/cluster"
	"github.com/leasemq/leasemq/internal/web/console"
)

// ownClient connects the console and the HTTP API to the broker in this process, without using any of its ports.
type ownClient struct {
	connect atomic.Pointer[connectFunc]  // nil until the broker listens
	node    atomic.Pointer[cluster.Node] // nil on a single broker

	mu     sync.RWMutex   // read-locked during each call to engine
	engine *broker.Engine // nil while none is open
}

// attach sets the engine that ask uses. It must be called with nil before that engine is closed.
func (c *ownClient) attach(engine *broker.Engine) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.engine = engine
}

// ask returns the answer to a question about the engine, or false if none is open.
func (c *ownClient) ask(question func(*broker.Engine) bool) bool {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return c.engine != nil && question(c.engine)
}

// awake is cluster.Node.Awake. While a single broker is frozen, nothing else can happen that a late request would undo.
func (c *ownClient) awake() (context.Context, error) {
	if node := c.node.Load(); node != nil {
		return node.Awake()
	}
	return context.Background(), nil
}

// guardActions keeps the console's actions from taking effect after a freeze.
func (c *ownClient) guardActions(page http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodPost {
			page.ServeHTTP(w, r)
			return
		}
		awake, err := c.awake()
		if err != nil {
			w.Header().Set("Content-Type", "application/json; charset=utf-8")
			w.WriteHeader(http.StatusServiceUnavailable)
			_ = json.NewEncoder(w).Encode(map[string]string{"error": err.Error()}) // an error means that the client is gone
			return
		}
		ctx, cancel := context.WithCancel(r.Context())
		defer cancel()
		defer context.AfterFunc(awake, cancel)()
		page.ServeHTTP(w, r.WithContext(ctx))
	})
}

// connectFunc connects on behalf of the HTTP client at an address, or of the console itself if that is empty.
type connectFunc func(ctx context.Context, browser string) (net.Conn, error)

func (c *ownClient) connectBy(f connectFunc) { c.connect.Store(&f) }

func (c *ownClient) dial(ctx context.Context, a console.Asker, login client.Login) (*client.Client, error) {
	return client.Dial(ctx, "this process", client.Options{
		ClientInfo: a.Who, Login: login, Logger: slog.New(slog.DiscardHandler),
		Dialer: func(ctx context.Context, _ string) (net.Conn, error) { return c.open(ctx, a.Addr) },
	})
}

// open is the connectFunc that is currently set.
func (c *ownClient) open(ctx context.Context, browser string) (net.Conn, error) {
	connect := c.connect.Load()
	if connect == nil {
		return nil, errors.New("the broker is starting")
	}
	return (*connect)(ctx, browser)
}
