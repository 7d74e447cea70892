package drill

import (
	"context"
	"net"
	"os"
	"os/signal"
	"sync"
	"syscall"

	"github.com/leasemq/leasemq/internal/bench/relay"
)

// cutSignal makes a worker process reset its connection, to simulate a network failure.
const cutSignal = syscall.SIGUSR1

// workerLine dials a worker's connections, and resets the newest one when the process receives cutSignal.
type workerLine struct {
	mu     sync.Mutex
	newest net.Conn
}

func (l *workerLine) dial(ctx context.Context, addr string) (net.Conn, error) {
	var d net.Dialer
	c, err := d.DialContext(ctx, "tcp", addr)
	if err != nil {
		return nil, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.newest = c
	return c, nil
}

func (l *workerLine) cut() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if c, ok := l.newest.(*net.TCPConn); ok {
		relay.Reset(c)
	}
}

// cutOnSignal resets the connection at each cutSignal until ctx ends.
func (l *workerLine) cutOnSignal(ctx context.Context) {
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, cutSignal)
	defer signal.Stop(signals)
	for {
		select {
		case <-signals:
			l.cut()
		case <-ctx.Done():
			return
		}
	}
}
