package main

import (
	"context"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/testing/logtest"
	"github.com/leasemq/leasemq/internal/testing/testdb"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/internal/testing/testwait"
)

func TestOutboxRelayRefusesWrongSettings(t *testing.T) {
	t.Parallel()
	fails(t, exitUsage, databaseURLEnv, "outbox", "relay")
	fails(t, exitUsage, "at least 1s", "outbox", "relay", "--takeover-after", "10ms")
	for _, file := range []string{"postgres://u:horse@127.0.0.1/d", writeSecret(t, "postgres://u:1/horse@127.0.0.1/d")} {
		if r := leasemq(t, nil, "outbox", "relay", "--database-url-file", file); r.code != exitUsage || strings.Contains(r.stderr, "horse") {
			t.Errorf("%s: %+v", file, r)
		}
	}
}

// The relay starts during an outage of the broker, with the schema and the row that the manual shows.
func TestOutboxRelaySendsTheRowOfTheManual(t *testing.T) {
	t.Parallel()
	server := testdb.Start(t, testdb.Postgres)
	_, empty := server.NewDatabase(t, "")
	fails(t, exitError, "leasemq outbox schema", "outbox", "relay", "--database-url-file", writeSecret(t, empty))

	schema := leasemq(t, nil, "outbox", "schema", "--database", "postgres").stdout
	_, url := server.NewDatabase(t, schema+codeBlocks(read(t, "../../docs/outbox.md"), "sql")[0])
	addr, health := reservedAddr(t), reservedAddr(t)
	args := []string{"outbox", "relay", "--database-url-file", writeSecret(t, url), "--addr", addr, "--health", health}
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	var log logtest.Buffer
	exited := make(chan int, 1)
	go func() { exited <- run(ctx, t, args, nil, io.Discard, &log) }()
	awaitMetric := func(line string) {
		testwait.Until(t, line, func() bool {
			code, body := getHTTP(t, "http://"+health+"/metrics")
			return code == http.StatusOK && strings.Contains(body, line)
		})
	}
	testwait.Until(t, "the port", func() bool { return strings.Contains(log.String(), "serving") })
	awaitMetric(`leasemq_outbox_oldest_row_seconds{topic="tasks"}`)

	b := startBroker(t, testdir.New(t), addr)
	awaitMetric("leasemq_outbox_rows_sent_total 1")
	if out := commandLine(t, b, "pop --topic tasks --group g").stdout; !strings.Contains(out, `{"order":7}`) {
		t.Errorf("the job is %q", out)
	}
	const lookFor = 400 * time.Millisecond
	c, began := dial(t, b), time.Now()
	looking, cancel := context.WithTimeout(ctx, lookFor)
	defer cancel()
	_, err := c.Wait(looking, client.JobRef{Topic: "tasks", OutboxKey: "unsent", OutboxOptional: true})
	if time.Since(began) < lookFor/2 {
		t.Errorf("the broker has not recognized the relay, so a wait has ended early: %v", err)
	}
	interrupt()
	if code := <-exited; code != exitOK || strings.Contains(log.String(), testdb.Password) {
		t.Errorf("exit code %d, and the log:\n%s", code, &log)
	}
}
