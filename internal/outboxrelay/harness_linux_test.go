package outboxrelay

import (
	"context"
	"database/sql"
	"fmt"
	"log/slog"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/outbox"
	"github.com/leasemq/leasemq/internal/testing/logtest"
	"github.com/leasemq/leasemq/internal/testing/testdb"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/internal/testing/testwait"
	"github.com/leasemq/leasemq/mmaplog"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// shop is an application with a database that has an outbox.
type shop struct {
	t       testing.TB
	server  *testdb.Server
	db      *sql.DB
	url     string
	dialect outbox.Dialect
	client  *client.Client
	limits  broker.Limits
	network *brokertest.Server // nil if the broker is a process
}

func dialectOf(url string) (outbox.Dialect, string) {
	if strings.HasPrefix(url, "mysql:") || strings.HasPrefix(url, "mariadb:") {
		return outbox.MySQL, MySQLSchema
	}
	return outbox.Postgres, PostgresSchema
}

func newShop(t testing.TB, server *testdb.Server) *shop {
	s := &shop{t: t, server: server}
	var schema string
	s.dialect, schema = dialectOf(server.Kind + ":")
	s.db, s.url = server.NewDatabase(t, schema+schema) // the schema can be applied twice
	return s
}

// embedBroker gives the shop a broker in this process.
func (s *shop) embedBroker() *shop {
	engine, err := broker.Open(broker.Options{Dir: testdir.New(s.t), IO: mmaplog.IOStaged, Fsync: mmaplog.SyncNever, Limits: s.limits})
	must(s.t, err)
	s.network = brokertest.New(engine)
	s.t.Cleanup(func() {
		s.network.Close()
		engine.Close()
	})
	s.client, err = s.dial(s.t.Context())
	must(s.t, err)
	s.t.Cleanup(func() { s.client.Close() })
	return s
}

func (s *shop) dial(ctx context.Context) (*client.Client, error) {
	return client.Dial(ctx, "broker", client.Options{Dialer: s.network.Dial, Logger: slog.New(slog.DiscardHandler)})
}

// dialAs logs in as a user whose password is the same as the name.
func (s *shop) dialAs(user string) func(context.Context) (*client.Client, error) {
	return func(ctx context.Context) (*client.Client, error) {
		return client.Dial(ctx, "broker", client.Options{Dialer: s.network.Dial, Login: client.LoginAs(user, user)})
	}
}

func (s *shop) exec(statement string, args ...any) {
	s.t.Helper()
	_, err := s.db.Exec(statement, args...)
	must(s.t, err)
}

// insert adds a row as a program without a library does.
func (s *shop) insert(topic, message string) {
	s.t.Helper()
	values := map[outbox.Dialect]string{outbox.Postgres: "($1, $2)", outbox.MySQL: "(?, ?)"}
	s.exec("INSERT INTO leasemq_outbox (topic, message) VALUES "+values[s.dialect], topic, message)
}

func (s *shop) add(tx outbox.Tx, topic, orderKey, body string) (uniqueKey string) {
	s.t.Helper()
	key, err := s.dialect.Add(s.t.Context(), tx, &client.Message{Topic: topic, OrderKey: orderKey, Body: []byte(body)})
	must(s.t, err)
	return key
}

func (s *shop) begin() *sql.Tx {
	tx, err := s.db.Begin()
	must(s.t, err)
	s.t.Cleanup(func() { tx.Rollback() })
	return tx
}

func (s *shop) column(query string) (values []string) {
	s.t.Helper()
	rows, err := s.db.Query(query)
	must(s.t, err)
	defer rows.Close()
	for rows.Next() {
		values = append(values, "")
		must(s.t, rows.Scan(&values[len(values)-1]))
	}
	must(s.t, rows.Err())
	return values
}

// awaitWaiting waits until only the given topics have rows to send.
func (s *shop) awaitWaiting(topics ...string) {
	s.t.Helper()
	testwait.NoError(s.t, func() error {
		if got := s.column("SELECT DISTINCT topic FROM leasemq_outbox WHERE error = '' ORDER BY topic"); !slices.Equal(got, topics) {
			return fmt.Errorf("the topics %q have rows, want %q", got, topics)
		}
		return nil
	})
}

// stored returns the messages of a topic, queue by queue.
func (s *shop) stored(topic string) (all []*client.StoredMessage) {
	s.t.Helper()
	topics, err := s.client.ListTopics(s.t.Context())
	must(s.t, err)
	for _, info := range topics {
		for queue := 0; info.Name == topic && queue < int(info.Queues); queue++ {
			for offset, end := uint64(0), uint64(1); offset < end; {
				page, err := s.client.Peek(s.t.Context(), topic, queue, offset, 256)
				must(s.t, err)
				all, offset, end = append(all, page.Messages...), offset+uint64(len(page.Messages)), page.End
			}
		}
	}
	return all
}

func (s *shop) bodies(topic string) (bodies []string) {
	for _, m := range s.stored(topic) {
		body, err := m.Body()
		must(s.t, err)
		bodies = append(bodies, string(body))
	}
	return bodies
}

func (s *shop) expectBodies(topic string, want ...string) {
	s.t.Helper()
	if got := s.bodies(topic); !slices.Equal(got, want) {
		s.t.Errorf("the topic %s has %.40q, want %.40q", topic, got, want)
	}
}

// runningRelay is a relay in this process.
type runningRelay struct {
	*Relay
	t    testing.TB
	logs logtest.Buffer
	stop func()
}

func (s *shop) startRelay(o Options, dial func(context.Context) (*client.Client, error)) *runningRelay {
	return s.runRelay(o, func(ctx context.Context, r *Relay) error { return r.Run(ctx, dial) })
}

func (s *shop) runRelay(o Options, run func(context.Context, *Relay) error) *runningRelay {
	table, err := Open(s.url, nil)
	must(s.t, err)
	r := &runningRelay{t: s.t}
	o.Logger, o.topicPause = slog.New(slog.NewTextHandler(&r.logs, nil)), 20*time.Millisecond
	r.Relay = New(table, o)
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error)
	go func() { ended <- run(ctx, r.Relay) }()
	r.stop = sync.OnceFunc(func() {
		cancel()
		if err := <-ended; err != nil || s.t.Failed() {
			s.t.Errorf("the relay has returned %v, and logged:\n%s", err, &r.logs)
		}
		table.Close()
	})
	s.t.Cleanup(r.stop)
	return r
}

// quick makes a relay measure and renew often.
var quick = Options{Takeover: time.Second}

func (r *runningRelay) awaitLog(text string) {
	r.t.Helper()
	testwait.Until(r.t, "the log line "+text, func() bool { return strings.Contains(r.logs.String(), text) })
}

func (r *runningRelay) metricsText() string {
	w := httptest.NewRecorder()
	r.Handler().ServeHTTP(w, httptest.NewRequest("GET", "/metrics", nil))
	return w.Body.String()
}

func (r *runningRelay) awaitMetric(line string) {
	r.t.Helper()
	testwait.Until(r.t, "the metric "+line, func() bool { return strings.Contains(r.metricsText(), "\n"+line) })
}
