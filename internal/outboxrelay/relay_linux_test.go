package outboxrelay

import (
	"context"
	"crypto/rand"
	"database/sql"
	"errors"
	"fmt"
	"log/slog"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/testing/logtest"
	"github.com/leasemq/leasemq/internal/testing/testdb"
	"github.com/leasemq/leasemq/internal/testing/testwait"
	"github.com/leasemq/leasemq/protocol"
)

// TestRelay runs all scenarios on one server of each kind, each with its own database and broker.
func TestRelay(t *testing.T) {
	testdb.Each(t, func(t *testing.T, server *testdb.Server) {
		// This scenario kills the server, so it runs before the parallel ones.
		t.Run("rows sent during an outage of the database are not sent again", func(t *testing.T) {
			databaseOutage(t, newShop(t, server).embedBroker())
		})
		for name, scenario := range map[string]func(*testing.T, *shop){
			"only committed rows become jobs":                commitAndRollback,
			"an open transaction delays no other row":        openTransaction,
			"invalid rows are marked and block nothing":      invalidRows,
			"small bodies are compressed unless that is off": smallBodies,
			"large rows keep their order":                    largeRows,
			"a topic that refuses rows delays no other":      forbiddenTopic,
			"a refused row holds back its order key":         refusedRow,
			"a row whose answer was lost is stored once":     lostAnswer,
			"a row that reuses an id is not deleted":         reusedID,
			"a row that cannot be deleted is not sent again": undeletableRow,
			"a standby takes over when the claim ends":       takeover,
			"a relay without a broker leaves the claim":      cutOffRelay,
			"a topic that frees keys early gets a warning":   earlyKeys,
			"stale statistics cause no scan of a backlog":    staleStatistics,
			"a wrong password or a missing table is refused": misconfiguration,
			"a relay that cannot read reports no activity":   unreadableTable,
			"a clock that was set back prolongs no claim":    clockSetBack,
			"bytes that are not UTF-8 block nothing":         uncheckedEncoding,
			"a locked table leaves no connections waiting":   lockedTable,
			"a long order key yields its turn":               longOrderKey,
			"a serialization failure pauses no topic":        serializationFailure,
			"sql_safe_updates allows the release of a claim": safeUpdates,
			"the rows of one order key share a request":      oneOrderKey,
			"rows with a zero token become separate jobs":    zeroTokens,
			"row security that hides rows is reported":       rowSecurity,
			"a relay that cannot delete hands over":          revokedPrivilege,
			"a new password needs no restart":                changedPassword,
			"a shard that is down delays no other":           shardThatIsDown,
			"a row of another shard is kept for its relay":   relayWithoutShards,
			"a row waits until its shard has the same list":  relayAheadOfItsShards,
			"no row overtakes one behind a scan":             rowBehindAScan,
			"a silent first host is passed":                  silentHost,
			"the server ends a slow query":                   slowQuery,
			"the application's URL is accepted":              urlOfApplication,
		} {
			t.Run(name, func(t *testing.T) {
				t.Parallel()
				scenario(t, newShop(t, server).embedBroker())
			})
		}
	})
}

func commitAndRollback(t *testing.T, s *shop) {
	committed, rolledBack := s.begin(), s.begin()
	key := s.add(committed, "t", "", "kept 🚚 \x00")
	s.add(rolledBack, "t", "", "dropped")
	must(t, errors.Join(committed.Commit(), rolledBack.Rollback()))
	s.insert("plain", `{"tag": "ship", "unique_key": "own", "body": {"z": 1.10, "a": 12345678901234567890, "s": "\u0000"}}`)
	r := s.startRelay(quick, s.dial)
	s.awaitWaiting()
	s.expectBodies("t", "kept 🚚 \x00")
	s.expectBodies("plain", `{"z":1.10,"a":12345678901234567890,"s":"\u0000"}`)
	if got, own := s.stored("t")[0].UniqueKey(), s.stored("plain")[0].UniqueKey(); got != key || own != "own" {
		t.Errorf("the unique keys are %q and %q, want %q and own", got, own, key)
	}
	r.awaitMetric("leasemq_outbox_rows_sent_total 2\n")
}

func openTransaction(t *testing.T, s *shop) {
	slow := s.begin()
	s.add(slow, "t", "k", "lower id")
	s.add(s.db, "t", "k", "higher id")
	s.insert("t", "{")
	s.startRelay(quick, s.dial)
	s.awaitWaiting()
	s.expectBodies("t", "higher id")
	must(t, slow.Commit())
	s.awaitWaiting()
	s.expectBodies("t", "higher id", "lower id")
}

func invalidRows(t *testing.T, s *shop) {
	must(t, s.client.CreateTopicWith(t.Context(), "t", client.TopicOptions{Queues: 1}))
	cases := []struct{ topic, message, reason string }{
		{"t", `{"order_key": "k", "body": `, "invalid JSON"},
		{"t", `null`, "a JSON object"},
		{"t", ``, "a JSON object"},
		{"t", `{"boddy": 1}`, "did you mean body?"},
		{"t", `{"unique_key": "k", "replace": true}`, "cannot replace a job"},
		{"t", `{"delay": "\u0000` + strings.Repeat("é", 300) + `"}`, `delay is "\x00\u00e9`},
		{"t", `{"start_within": "-1s"}`, "negative"},
		{"t", `{"order_key": "k", "body": "` + strings.Repeat("x", 5_000_000) + `"}`, "the body has 5000000 bytes"},
		{"t", strings.Repeat("x", maxBatchBytes+1), "the message has 8388609 bytes"},
		{"", `{}`, "the topic has no name"},
		{"t ", `{}`, "are legal"},
		{"%DLQ%g", `{}`, "reserved"},
		{"t", `{"order_key": "k", "priority": "high", "body": "urgent"}`, "priorities"},
	}
	for _, c := range cases {
		s.insert(c.topic, c.message)
	}
	s.add(s.db, "t", "k", "valid")
	r := s.startRelay(quick, s.dial)
	s.awaitWaiting()
	s.expectBodies("t", "valid")
	reasons := s.column("SELECT error FROM leasemq_outbox ORDER BY id")
	if len(reasons) != len(cases) {
		t.Fatalf("the errors are %q", reasons)
	}
	for i, c := range cases {
		if !strings.Contains(reasons[i], c.reason) {
			t.Errorf("%.50s has the error %q, want %q", c.message, reasons[i], c.reason)
		}
	}
	r.awaitLog("the body has 5000000 bytes")
	r.awaitMetric(fmt.Sprintln("leasemq_outbox_rows_invalid", len(cases)))

	s.exec(`UPDATE leasemq_outbox SET message = '{"body": "repaired"}', error = '' WHERE message = 'null'`)
	s.awaitWaiting()
	s.expectBodies("t", "valid", "repaired")
}

// noise returns bytes that cannot be compressed.
func noise(n int) []byte {
	b := make([]byte, n)
	rand.Read(b)
	return b
}

func largeRows(t *testing.T, s *shop) {
	binary := noise(codec.MaxBody)
	want := []string{"first", string(binary), strings.Repeat("m", smallBytes), strings.Repeat("\x01", 1<<20), "last"}
	for _, body := range want {
		s.add(s.db, "t", "k", body)
	}
	// Under the race detector, a busy machine needs more than the usual timeout to decode these rows.
	s.startRelay(Options{Takeover: time.Second, batchTimeout: testwait.Limit}, s.dial)
	s.awaitWaiting()
	s.expectBodies("t", want...)
}

func smallBodies(t *testing.T, s *shop) {
	body := strings.Repeat("0123456789", 400)
	for topic, compression := range map[string]client.Compression{"auto": client.CompressDefault, "none": client.CompressNone} {
		s.add(s.db, topic, "k", body)
		s.add(s.db, topic, "k", body)
		relay := s.startRelay(Options{Takeover: time.Second, Compression: compression}, s.dial)
		s.awaitWaiting()
		relay.stop()
		s.expectBodies(topic, body, body)
		stored := s.stored(topic)
		_, first := codec.MessageID(stored[0].ID).Birth()
		_, second := codec.MessageID(stored[1].ID).Birth()
		if logBytes := int(second - first); (logBytes < len(body)) != (compression == client.CompressDefault) {
			t.Errorf("%s: a body of %d bytes takes %d in the log", topic, len(body), logBytes)
		}
	}
}

func forbiddenTopic(t *testing.T, s *shop) {
	right := func(text string) admin.UserRight {
		right, err := admin.ParseRight(text)
		must(t, err)
		return right
	}
	must(t, errors.Join(s.client.CreateTopicWith(t.Context(), "open", client.TopicOptions{Queues: 1}), s.client.CreateTopicWith(t.Context(), "closed", client.TopicOptions{Queues: 1})))
	must(t, admin.AddUser(t.Context(), s.client, "root", "root", nil, right("manage *")))
	operator, err := s.dialAs("root")(t.Context())
	must(t, err)
	s.client.Close()
	s.client = operator
	must(t, admin.AddUser(t.Context(), operator, "relay", "relay", nil, right("send topic:open")))
	tx := s.begin()
	for range maxBatchRows + 1 {
		s.add(tx, "closed", "", "")
	}
	s.add(tx, "open", "", "passes")
	must(t, tx.Commit())
	r := s.startRelay(quick, s.dialAs("relay"))
	s.awaitWaiting("closed")
	r.awaitLog("NOT_ALLOWED")
	r.awaitMetric(`leasemq_outbox_oldest_row_seconds{topic="closed"} `)
	s.expectBodies("open", "passes")
	s.add(s.db, "open", "", "shows that the relay works")
	r.awaitMetric(working)

	must(t, admin.SetRights(t.Context(), operator, "relay", right("send topic:*")))
	s.awaitWaiting()
	if n := len(s.stored("closed")); n != maxBatchRows+1 {
		t.Errorf("%d rows were sent after the right was granted", n)
	}
	testwait.Until(t, "the end of the metric", func() bool { return !strings.Contains(r.metricsText(), "closed") })
}

// The broker refuses the first row of a key because of its limit on delayed messages, and would store the second.
func refusedRow(t *testing.T, s *shop) {
	s = (&shop{t: t, db: s.db, url: s.url, dialect: s.dialect, limits: broker.Limits{Delayed: 2}}).embedBroker() // 1 per topic
	s.insert("t", `{"delay": "1h"}`)
	s.insert("t", `{"order_key": "k", "delay": "1h"}`)
	s.add(s.db, "t", "k", "second")
	s.add(s.db, "t", "k", string(noise(2<<20))) // it needs another request
	r := s.startRelay(quick, s.dial)
	r.awaitLog("LIMIT_EXCEEDED")
	r.stop()
	s.expectBodies("t")
	if left := s.column("SELECT error FROM leasemq_outbox"); !slices.Equal(left, []string{"", "", ""}) {
		t.Errorf("the rows that are left have the errors %q", left)
	}
}

func lostAnswer(t *testing.T, s *shop) {
	s.add(s.db, "t", "k", "first")
	s.add(s.db, "t", "k", "second")
	s.network.Drop(brokertest.ToClients, protocol.OpSend, 1)
	r := s.startRelay(Options{Takeover: time.Second, batchTimeout: time.Second}, s.dial)
	s.awaitWaiting()
	s.expectBodies("t", "first", "second")
	r.awaitLog("dropped rows that were sent before")
}

// holdAnswer starts a relay, and returns when the broker has stored a row whose answer the relay still awaits.
func (s *shop) holdAnswer() *runningRelay {
	s.add(s.db, "t", "k", "first")
	s.network.Hold(brokertest.ToClients, protocol.OpSend)
	r := s.startRelay(Options{Takeover: time.Second, batchTimeout: testwait.Limit}, s.dial)
	s.t.Cleanup(func() { s.network.Pass(brokertest.ToClients, protocol.OpSend) })
	testwait.Until(s.t, "the send", func() bool { return len(s.stored("t")) == 1 })
	return r
}

func reusedID(t *testing.T, s *shop) {
	s.holdAnswer()
	s.exec("DELETE FROM leasemq_outbox") // as after a fail-over to a replica that lacks the row
	s.exec(`INSERT INTO leasemq_outbox (id, topic, message) VALUES (1, 't', '{"order_key": "k", "body": "second"}')`)
	s.network.Pass(brokertest.ToClients, protocol.OpSend)
	s.awaitWaiting()
	s.expectBodies("t", "first", "second")
}

// A rule, a trigger or a policy of row security can make a statement succeed without an effect.
func undeletableRow(t *testing.T, s *shop) {
	if s.server.SpeaksMySQL() {
		t.Skip("MySQL cannot ignore a DELETE")
	}
	s.exec("CREATE RULE keep AS ON DELETE TO leasemq_outbox DO INSTEAD NOTHING")
	s.add(s.db, "t", "", "once")
	r := s.startRelay(quick, s.dial)
	testwait.Until(t, "a log line about the topic", func() bool { return strings.Contains(r.logs.String(), "topic=t") })
	s.exec("DROP RULE keep ON leasemq_outbox")
	s.awaitWaiting()
	if log := r.logs.String(); strings.Contains(log, "sent before") || !strings.Contains(log, "row security") {
		t.Error("the relay has sent the row again, or has not reported the cause")
	}
}

func databaseOutage(t *testing.T, s *shop) {
	r := s.holdAnswer()
	s.server.Kill()
	s.network.Pass(brokertest.ToClients, protocol.OpSend)
	r.awaitLog("cannot delete the rows that were sent")
	must(t, admin.DeleteTopic(t.Context(), s.client, "t")) // the broker forgets the key, as it does in a long outage
	s.server.Restart()
	testwait.NoError(t, s.db.Ping)
	s.db.SetMaxIdleConns(0)
	s.add(s.db, "t", "k", "second")
	s.awaitWaiting()
	s.expectBodies("t", "second")
}

func takeover(t *testing.T, s *shop) {
	first := s.startRelay(Options{Takeover: time.Hour}, s.dial)
	first.awaitMetric("leasemq_outbox_relay_active 1")
	second := s.startRelay(Options{Takeover: time.Hour}, s.dial)
	second.awaitLog("standing by")
	second.awaitMetric("leasemq_outbox_relay_active 0")
	first.stop()
	second.awaitMetric("leasemq_outbox_relay_active 1")
	second.stop()

	if claimed, err := s.startRelay(quick, neverDial).table.claim(t.Context(), "dead", 500*time.Millisecond); !claimed {
		t.Fatalf("a relay that has stopped still has the claim: %v", err)
	}
	s.add(s.db, "t", "", "late")
	s.startRelay(quick, s.dial)
	s.awaitWaiting()
}

func neverDial(ctx context.Context) (*client.Client, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

func cutOffRelay(t *testing.T, s *shop) {
	unreachable := (&shop{t: t}).embedBroker()
	first := s.startRelay(Options{Takeover: time.Second, batchTimeout: 500 * time.Millisecond}, unreachable.dial)
	first.awaitLog("this relay is active")
	unreachable.network.Close()
	s.add(s.db, "t", "", "passes")
	testwait.Until(t, "a failure after a new claim", func() bool { return strings.Count(first.logs.String(), "must wait") > 1 })
	if strings.Contains(first.logs.String(), "msg=recovered topic=t") {
		t.Error("the relay has reported a recovery without a broker")
	}
	if strings.Contains(first.metricsText(), "\n"+working) {
		t.Error("a new claim makes the relay look healthy")
	}
	s.startRelay(quick, s.dial)
	s.awaitWaiting()
	s.expectBodies("t", "passes")
}

func earlyKeys(t *testing.T, s *shop) {
	must(t, s.client.CreateTopicWith(t.Context(), "early", client.TopicOptions{Queues: 8, UniqueUntil: client.UniqueUntilEnded}))
	s.add(s.db, "early", "", "")
	s.startRelay(quick, s.dial).awaitLog(`--unique-until window" topic=early`)
}

func staleStatistics(t *testing.T, s *shop) {
	if s.server.SpeaksMySQL() {
		t.Skip("the statements for MySQL name their indexes")
	}
	table, err := Open(s.url, nil)
	must(t, err)
	defer table.Close()
	s.exec("ALTER TABLE leasemq_outbox SET (autovacuum_enabled = false)")
	for _, statistics := range []string{"none", "those of an empty table"} {
		s.exec("INSERT INTO leasemq_outbox (topic, message) SELECT 't', repeat('x', 500) FROM generate_series(1, 10000)")
		rows, _, err := table.firstRows(t.Context(), "t", fromStart, minBatchRows)
		must(t, err)
		where, args := table.where(nil, rows)
		for statement, args := range map[string][]any{
			postgres.firstRows: {smallBytes, "t", maxBatchRows}, postgres.nextRows: {smallBytes, "t", rows[0].id + 5000, maxBatchRows},
			postgres.remove + where: args,
		} {
			var plan string
			must(t, table.scanOne(t.Context(), "EXPLAIN (ANALYZE, FORMAT JSON) "+statement, args, &plan))
			if scan := regexp.MustCompile(`"(Actual Rows|Rows Removed by Filter)": \d{4}`); scan.MatchString(plan) ||
				strings.HasPrefix(statement, "DELETE") && !strings.Contains(plan, "leasemq_outbox_pkey") {
				t.Errorf("with the statistics %s, the plan of %.50s is %s", statistics, statement, plan)
			}
		}
		s.exec("DELETE FROM leasemq_outbox")
		s.exec("VACUUM (ANALYZE, TRUNCATE false) leasemq_outbox")
	}
}

func misconfiguration(t *testing.T, s *shop) {
	s.exec("DROP TABLE leasemq_outbox_relay")
	for url, want := range map[string][]string{
		s.url: {"create the tables with 'leasemq outbox schema'"},
		strings.Replace(s.url, testdb.Password, "wrong-horse", 1): {"authentication failed", "Access denied"},
	} {
		table, err := Open(url, nil)
		must(t, err)
		defer table.Close()
		ctx, cancel := context.WithTimeout(t.Context(), testwait.Limit)
		defer cancel()
		said := fmt.Sprint(New(table, Options{Logger: slog.New(slog.DiscardHandler)}).Run(ctx, s.dial))
		if !slices.ContainsFunc(want, func(cause string) bool { return strings.Contains(said, cause) }) || strings.Contains(said, "horse") {
			t.Errorf("the error is %q, want one of %q", said, want)
		}
	}
}

// Such a relay still renews its claim, and knows no row's age, so no other alert would fire.
func unreadableTable(t *testing.T, s *shop) {
	r := s.startRelay(quick, s.dial)
	r.awaitMetric("leasemq_outbox_relay_active 1")
	s.exec("ALTER TABLE leasemq_outbox RENAME TO away")
	r.awaitLog("cannot read the outbox")
	if !strings.Contains(r.metricsText(), "\nleasemq_outbox_relay_active 0") {
		t.Error("the relay reports that it is active")
	}
	s.exec("ALTER TABLE away RENAME TO leasemq_outbox")
	r.awaitMetric("leasemq_outbox_relay_active 1")
}

func clockSetBack(t *testing.T, s *shop) {
	s.exec("INSERT INTO leasemq_outbox_relay VALUES (1, 'dead', CURRENT_TIMESTAMP + INTERVAL '1' DAY)")
	s.add(s.db, "t", "", "passes")
	s.startRelay(quick, s.dial)
	s.awaitWaiting()
}

// A database in SQL_ASCII stores any bytes, and refuses to send those that the connection's encoding does not allow.
func uncheckedEncoding(t *testing.T, s *shop) {
	if s.server.SpeaksMySQL() {
		t.Skip("MySQL's table has its own encoding")
	}
	s.exec("CREATE DATABASE unchecked TEMPLATE template0 ENCODING 'SQL_ASCII'")
	s.url = s.url[:strings.LastIndex(s.url, "/")] + "/unchecked"
	var err error
	s.db, err = sql.Open(testdb.Source(s.url))
	must(t, err)
	t.Cleanup(func() { s.db.Close() })
	s.exec(PostgresSchema)
	s.exec(`INSERT INTO leasemq_outbox (topic, message) VALUES (E'caf\351', '{}'), ('t', E'{"body": "caf\351"}')`)
	s.add(s.db, "t", "", "café")
	s.startRelay(quick, s.dial).awaitMetric("leasemq_outbox_rows_invalid 2")
	s.awaitWaiting()
	s.expectBodies("t", "café")
}

// MySQL lets the statement of a closed connection wait for its lock, so each retry would take another connection.
func lockedTable(t *testing.T, s *shop) {
	if !s.server.SpeaksMySQL() {
		t.Skip("pgx cancels a statement that it abandons")
	}
	s.add(s.db, "t", "", "")
	table, err := Open(s.url, nil)
	must(t, err)
	defer table.Close()
	rows, _, err := table.firstRows(t.Context(), "t", fromStart, 1)
	must(t, err)
	for _, lock := range []string{"SELECT id FROM leasemq_outbox FOR UPDATE", "LOCK TABLES leasemq_outbox READ"} {
		tx := s.begin()
		_, err := tx.Exec(lock)
		must(t, err)
		if err := table.remove(t.Context(), rows); !strings.Contains(fmt.Sprint(err), "Lock wait timeout") {
			t.Errorf("after %s, the server has not ended the statement: %v", lock, err)
		}
		_, err = tx.Exec("UNLOCK TABLES")
		must(t, errors.Join(err, tx.Rollback()))
	}
}

func longOrderKey(t *testing.T, s *shop) {
	const rows, creditBytes = 40, 16 << 10
	s = (&shop{t: t, db: s.db, url: s.url, dialect: s.dialect, limits: broker.Limits{CreditBytes: creditBytes}}).embedBroker()
	tx := s.begin()
	for range rows {
		s.add(tx, "t", "k", string(noise(creditBytes/3))) // each row fills a request, and so needs a round
	}
	must(t, tx.Commit())
	table, err := Open(s.url, nil)
	must(t, err)
	defer table.Close()
	var logs logtest.Buffer
	r := New(table, Options{Logger: slog.New(slog.NewTextHandler(&logs, nil)), batchTimeout: time.Hour})
	c, err := s.dial(t.Context())
	must(t, err)
	defer c.Close()
	r.addTarget(c)
	for range maxConcurrentBatches {
		r.turns <- struct{}{}
	}
	b := &batch{topic: "t", limit: maxBatchRows}
	if more, err := r.send(t.Context(), b); err != nil || !more || len(b.sent) == rows {
		t.Errorf("without a free turn, a batch has sent %d rows; more: %v, error: %v", len(b.sent), more, err)
	}
	<-r.turns
	b = &batch{topic: "t", limit: maxBatchRows}
	if _, err := r.send(t.Context(), b); err != nil || len(b.sent) != rows {
		t.Errorf("with a free turn, a batch has sent %d rows; error: %v", len(b.sent), err)
	}
	if n := strings.Count(logs.String(), "sent before"); n != 1 {
		t.Errorf("a batch of repeated rows has logged %d lines about them, want 1", n)
	}
}

func serializationFailure(t *testing.T, s *shop) {
	if s.server.SpeaksMySQL() {
		t.Skip("the relay sets the isolation level in MySQL")
	}
	s.exec("ALTER DATABASE " + s.column("SELECT current_database()")[0] + " SET default_transaction_isolation = serializable")
	s.add(s.db, "t", "", "")
	tx := s.begin()
	_, err := tx.Exec("UPDATE leasemq_outbox SET error = ''")
	must(t, err)
	r := s.startRelay(quick, s.dial)
	testwait.Until(t, "the DELETE", func() bool {
		return len(s.column("SELECT pid FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'")) > 0
	})
	must(t, tx.Commit())
	s.awaitWaiting()
	if strings.Contains(r.logs.String(), "40001") {
		t.Error("the relay has not repeated the statement at once")
	}
}

func safeUpdates(t *testing.T, s *shop) {
	if !s.server.SpeaksMySQL() {
		t.Skip("only MySQL has the setting")
	}
	table, err := Open(s.url, nil)
	must(t, err)
	defer table.Close()
	table.db.SetMaxOpenConns(1)
	_, err = table.exec(t.Context(), "SET sql_safe_updates = 1")
	must(t, err)
	_, err = table.claim(t.Context(), "relay", time.Hour)
	must(t, errors.Join(err, table.release(t.Context(), "relay")))
	if owners := s.column("SELECT owner FROM leasemq_outbox_relay"); len(owners) > 0 {
		t.Errorf("%q still has the claim", owners)
	}
}

func oneOrderKey(t *testing.T, s *shop) {
	var want []string
	tx := s.begin()
	for i := range 100 {
		want = append(want, fmt.Sprint(i))
		s.add(tx, "t", "k", want[i])
	}
	must(t, tx.Commit())
	s.network.Hold(brokertest.ToClients, protocol.OpSend)
	defer s.network.Pass(brokertest.ToClients, protocol.OpSend)
	s.startRelay(Options{batchTimeout: testwait.Limit}, s.dial)
	testwait.Until(t, "all jobs before the first answer", func() bool { return len(s.stored("t")) == len(want) })
	s.expectBodies("t", want...)
}

func zeroTokens(t *testing.T, s *shop) {
	const insert = `INSERT INTO leasemq_outbox (token, topic, message)
		VALUES ('00000000-0000-0000-0000-000000000000', 't', '{"order_key": "k", "body": "zero"}')`
	for range 3 {
		s.exec(insert)
	}
	s.add(s.db, "t", "k", "last")
	s.network.Drop(brokertest.ToClients, protocol.OpSend, 1) // the second send must have the same keys
	r := s.startRelay(Options{Takeover: time.Second, batchTimeout: time.Second}, s.dial)
	s.awaitWaiting()
	s.expectBodies("t", "zero", "zero", "zero", "last")
	const constant = "('11111111-1111-1111-1111-111111111111', 't', '{}')"
	s.exec("INSERT INTO leasemq_outbox (token, topic, message) VALUES " + constant + ", " + constant)
	r.awaitLog("rows share a token")
	r.stop()

	role := s.useRole()
	s.exec("REVOKE UPDATE ON leasemq_outbox FROM " + role)
	s.exec("GRANT UPDATE (error) ON leasemq_outbox TO " + role)
	s.exec(insert)
	s.startRelay(quick, s.dial).awaitLog("the token is zero")
	s.awaitWaiting()
}
