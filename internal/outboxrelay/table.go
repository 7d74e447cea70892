package outboxrelay

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"
)

const (
	maxBatchRows = 500
	// maxBatchBytes limits the messages of a batch, and thus of one row. It has room for the largest body in base64.
	maxBatchBytes = 8 << 20
	// smallBytes is the size up to which a message is read with the list of rows. Larger ones need a query each.
	smallBytes = maxBatchBytes / maxBatchRows

	statementTimeout = 10 * time.Second
	maxConflicts     = 10 // in a row, of one statement

	maxConnections = maxConcurrentBatches + 3 // with the poll, the claim and the metrics
)

// dialect has the SQL that differs between databases.
type dialect struct {
	topicAndAge          string // the beginning of a query
	firstRows            string // takes smallBytes, a topic and the number of rows
	nextRows             string // takes smallBytes, a topic, an id that the rows follow, and the number of rows
	read, remove, update string // the beginnings of statements about given rows
	claim                string // takes an owner and seconds, and affects a row if the owner has the claim afterwards
	newToken             string // an expression
	numbersParameters    bool   // placeholders are $1 and $2 instead of ?
}

// Table is the outbox of one database. Each of its statements commits by itself, so a relay that freezes locks no row.
// It is safe for concurrent use.
type Table struct {
	db      *sql.DB
	dialect *dialect
}

// Open returns the outbox at a postgres:// or mysql:// URL, without connecting. No error of this package contains the
// URL's password. If reload is not nil, each new connection calls it for the current URL.
func Open(databaseURL string, reload func() (string, error)) (*Table, error) {
	if reload == nil {
		reload = func() (string, error) { return databaseURL, nil }
	}
	c := &connector{currentURL: reload}
	c.workingURL.Store(&databaseURL)
	var err error
	if c.dialect, _, err = c.parse(databaseURL); err != nil {
		return nil, err
	}
	t := &Table{db: sql.OpenDB(c), dialect: c.dialect}
	t.db.SetMaxOpenConns(maxConnections)
	t.db.SetMaxIdleConns(maxConnections)
	t.db.SetConnMaxLifetime(time.Minute) // after a fail-over, a connection may lead to a server that is read-only now
	return t, nil
}

// Close closes the connections.
func (t *Table) Close() error { return t.db.Close() }

// failure is a kind of error of the database.
type failure int

const (
	temporary failure = iota // or unknown
	missingTable
	misconfigured
	missingPrivilege
)

func failureOf(err error) failure { return max(postgresFailure(err), mySQLFailure(err)) }

// explain adds the remedy to an error of the database, if there is a common one.
func explain(err error) error {
	if failureOf(err) == missingTable {
		return fmt.Errorf("%w; create the tables with 'leasemq outbox schema', or name their database and search_path", err)
	}
	return err
}

// retryConflicts repeats a statement after a serialization failure, which is routine if the database's default isolation
// level is SERIALIZABLE. The relay cannot lower that level, because PgBouncer would pass the setting on to other clients.
func retryConflicts(statement func() error) (err error) {
	for range maxConflicts {
		if err = statement(); !isSerializationFailure(err) {
			break
		}
	}
	return err
}

// check tries each kind of statement on no rows. A relay that could read rows but not delete them would repeat jobs.
func (t *Table) check(ctx context.Context) error {
	for _, statement := range []string{
		"SELECT id, token, topic, message, created_at FROM leasemq_outbox", "DELETE FROM leasemq_outbox",
		"UPDATE leasemq_outbox SET error = ''", "UPDATE leasemq_outbox_relay SET owner = ''", "DELETE FROM leasemq_outbox_relay",
		"INSERT INTO leasemq_outbox_relay SELECT * FROM leasemq_outbox_relay",
	} {
		if _, err := t.exec(ctx, statement+" WHERE 1 = 0"); err != nil {
			return err
		}
	}
	return nil
}

// limitStatement returns the context of one statement. If that times out, the server may have gone silent. The idle
// connections are then closed, because each of them would cost another time-out.
func (t *Table) limitStatement(ctx context.Context) (_ context.Context, end func()) {
	ctx, cancel := context.WithTimeout(ctx, statementTimeout)
	return ctx, func() {
		if cancel(); errors.Is(ctx.Err(), context.DeadlineExceeded) {
			t.db.SetMaxIdleConns(0)
			t.db.SetMaxIdleConns(maxConnections)
		}
	}
}

func (t *Table) exec(ctx context.Context, statement string, args ...any) (affected int64, err error) {
	ctx, cancel := t.limitStatement(ctx)
	defer cancel()
	var result sql.Result
	err = retryConflicts(func() (err error) {
		result, err = t.db.ExecContext(ctx, statement, args...)
		return err
	})
	if err != nil {
		return 0, explain(err)
	}
	return result.RowsAffected()
}

// scanOne runs a query and stores the columns of its only row.
func (t *Table) scanOne(ctx context.Context, query string, args []any, columns ...any) error {
	ctx, cancel := t.limitStatement(ctx)
	defer cancel()
	return explain(retryConflicts(func() error { return t.db.QueryRowContext(ctx, query, args...).Scan(columns...) }))
}

// placeholder returns the placeholder of parameter n, counted from 1.
func (t *Table) placeholder(n int) string {
	if t.dialect.numbersParameters {
		return "$" + strconv.Itoa(n)
	}
	return "?"
}

// claim makes owner the active relay for a time, by the database's clock. It returns false if another relay is active.
// It replaces a claim that would outlast the new one by over a minute, which happens when that clock is set back.
func (t *Table) claim(ctx context.Context, owner string, d time.Duration) (bool, error) {
	affected, err := t.exec(ctx, t.dialect.claim, owner, d.Seconds())
	return affected > 0, err
}

func (t *Table) release(ctx context.Context, owner string) error {
	_, err := t.exec(ctx, "DELETE FROM leasemq_outbox_relay WHERE id = 1 AND owner = "+t.placeholder(1), owner)
	return err
}

// topics returns the topics that have rows to send, each with the age of its first row in seconds. It reads one index
// entry per topic, whatever the backlog.
func (t *Table) topics(ctx context.Context) (map[string]float64, error) {
	ages := map[string]float64{}
	for topic, comparison := "", ">="; ; comparison = ">" { // a row may have an empty topic
		var age float64
		query := fmt.Sprintf("%s WHERE error = '' AND topic %s %s ORDER BY topic, id LIMIT 1",
			t.dialect.topicAndAge, comparison, t.placeholder(1))
		switch err := t.scanOne(ctx, query, []any{topic}, &topic, &age); {
		case errors.Is(err, sql.ErrNoRows):
			return ages, nil
		case err != nil:
			return nil, err
		}
		ages[topic] = max(age, 0)
	}
}

func (t *Table) countInvalid(ctx context.Context) (n int64, err error) {
	err = t.scanOne(ctx, "SELECT count(*) FROM leasemq_outbox WHERE error <> ''", nil, &n)
	return n, err
}

func (t *Table) highestID(ctx context.Context) (id int64, err error) {
	err = t.scanOne(ctx, "SELECT COALESCE(max(id), 0) FROM leasemq_outbox", nil, &id)
	return id, err
}

// fromStart is below every id.
const fromStart = math.MinInt64

// row is a row of the table.
type row struct {
	id      int64
	token   string
	bytes   int    // of the message in the table
	message []byte // empty if it exceeds maxBatchBytes
}

// firstRows returns up to limit rows of a topic in the order of their ids, and whether there may be more. It starts from
// the beginning each time, because a row with a lower id can commit later. Only a bypass passes another id than fromStart.
func (t *Table) firstRows(ctx context.Context, topic string, afterID int64, limit int) (rows []row, more bool, err error) {
	var listed []row
	err = retryConflicts(func() (err error) {
		listed, err = t.list(ctx, topic, afterID, limit)
		return err
	})
	if err != nil {
		return nil, false, explain(err)
	}
	room := maxBatchBytes
	for _, r := range listed {
		if r.bytes <= maxBatchBytes {
			if room -= r.bytes; room < 0 {
				return rows, true, nil
			}
		}
		if r.bytes > smallBytes && r.bytes <= maxBatchBytes {
			where, args := t.where(nil, []row{r})
			if err := t.scanOne(ctx, t.dialect.read+where, args, &r.message); errors.Is(err, sql.ErrNoRows) {
				continue // another relay has sent it
			} else if err != nil {
				return nil, false, err
			}
		}
		rows = append(rows, r)
	}
	return rows, len(listed) == limit, nil
}

func (t *Table) list(ctx context.Context, topic string, afterID int64, limit int) (rows []row, err error) {
	if afterID == fromStart {
		return t.queryRows(ctx, t.dialect.firstRows, smallBytes, topic, limit)
	}
	return t.queryRows(ctx, t.dialect.nextRows, smallBytes, topic, afterID, limit)
}

func (t *Table) queryRows(ctx context.Context, query string, args ...any) (rows []row, err error) {
	result, err := t.db.QueryContext(ctx, query, args...)
	if err != nil {
		return nil, err
	}
	defer result.Close()
	for result.Next() {
		var r row
		if err := result.Scan(&r.id, &r.token, &r.bytes, &r.message); err != nil {
			return nil, err
		}
		rows = append(rows, r)
	}
	return rows, result.Err()
}

func (t *Table) remove(ctx context.Context, rows []row) error {
	return t.finish(ctx, rows, t.dialect.remove)
}

// markInvalid stores a reason in rows, which are not sent again until the user clears it.
func (t *Table) markInvalid(ctx context.Context, rows []row, reason string) error {
	return t.finish(ctx, rows, t.dialect.update+" SET error = "+t.placeholder(1), reason)
}

// replaceTokens gives each of rows a new token.
func (t *Table) replaceTokens(ctx context.Context, rows []row) error {
	return t.finish(ctx, rows, t.dialect.update+" SET token = "+t.dialect.newToken)
}

// finish runs a statement that deletes or changes rows. It fails if any of them still waits unchanged, because the
// relay would otherwise send that row again and again.
func (t *Table) finish(ctx context.Context, rows []row, statement string, args ...any) error {
	where, args := t.where(args, rows)
	if affected, err := t.exec(ctx, statement+where, args...); err != nil || affected == int64(len(rows)) {
		return err
	}
	// Usually another relay has finished the other rows.
	where, args = t.where(nil, rows)
	var waiting int
	err := t.scanOne(ctx, "SELECT count(CASE WHEN error = '' THEN 1 END) FROM leasemq_outbox"+where, args, &waiting)
	if err == nil && waiting > 0 {
		err = fmt.Errorf("the database has left %d rows unchanged; check the table's row security, rules and triggers", waiting)
	}
	return err
}

// where returns the clause that selects rows, and appends its parameters to args. It matches the tokens too, because a
// fail-over of the database can give an id to another row. A condition on error would let PostgreSQL choose
// the partial index, and scan the topic's whole backlog.
func (t *Table) where(args []any, rows []row) (string, []any) {
	ids, tokens := make([]string, len(rows)), make([]string, len(rows))
	for i, r := range rows {
		args = append(args, r.token)
		ids[i], tokens[i] = strconv.FormatInt(r.id, 10), t.placeholder(len(args))
	}
	return fmt.Sprintf(" WHERE id IN (%s) AND token IN (%s)", strings.Join(ids, ","), strings.Join(tokens, ",")), args
}
