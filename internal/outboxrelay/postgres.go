package outboxrelay

import (
	"context"
	_ "embed"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/stdlib"
)

// PostgresSchema creates the tables in PostgreSQL, unless they exist.
//
//go:embed postgres.sql
var PostgresSchema string

// The size of an outbox changes faster than the planner's statistics, so these statements must not depend on them. With
// "topic = $1", the planner could read a topic through the primary key, past the backlog of all others. With a limit that
// it can see, it could sort a whole backlog that it believes to be small.
var postgres = dialect{
	topicAndAge: `SELECT topic, extract(epoch FROM now() - created_at)::float8 FROM leasemq_outbox`,
	firstRows: `SELECT id, token, octet_length(message), CASE WHEN octet_length(message) <= $1 THEN message ELSE '' END
		FROM leasemq_outbox WHERE error = '' AND topic BETWEEN $2 AND $2 ORDER BY topic, id LIMIT (SELECT $3::int)`,
	nextRows: `SELECT id, token, octet_length(message), CASE WHEN octet_length(message) <= $1 THEN message ELSE '' END
		FROM leasemq_outbox WHERE error = '' AND topic BETWEEN $2 AND $2 AND (topic, id) > ($2, $3::bigint)
		ORDER BY topic, id LIMIT (SELECT $4::int)`,
	read:   `SELECT message FROM leasemq_outbox`,
	remove: `DELETE FROM leasemq_outbox`,
	update: `UPDATE leasemq_outbox`,
	claim: `INSERT INTO leasemq_outbox_relay AS r (id, owner, expires_at) VALUES (1, $1, now() + make_interval(secs => $2))
		ON CONFLICT (id) DO UPDATE SET owner = excluded.owner, expires_at = excluded.expires_at
		WHERE r.owner = excluded.owner OR r.expires_at NOT BETWEEN now() AND excluded.expires_at + interval '1 minute'`,
	newToken:          `gen_random_uuid()`,
	numbersParameters: true,
}

var errHiddenRows = errors.New("row security hides rows of leasemq_outbox from the relay's role; run " +
	"CREATE POLICY relay ON leasemq_outbox TO <role> USING (true), and exempt the role from restrictive policies")

// checkRowSecurity returns errHiddenRows if policies hide rows, or would hide every row. To a query, such a table looks
// empty. Its plan tells the difference, whatever the policies' conditions are.
func (t *Table) checkRowSecurity(ctx context.Context) error {
	if t.dialect != &postgres {
		return nil
	}
	var applies bool
	if err := t.scanOne(ctx, "SELECT row_security_active('leasemq_outbox')", nil, &applies); err != nil || !applies {
		return err
	}
	text, err := t.planOfProbe(ctx)
	if err != nil {
		return err
	}
	var plans [1]struct{ Plan planNode }
	if err := json.Unmarshal(text, &plans); err != nil {
		return fmt.Errorf("cannot parse a query plan: %w", err)
	}
	if scans, removed := plans[0].Plan.countProbed(); scans == 0 || removed > 0 {
		return errHiddenRows
	}
	return nil
}

// planOfProbe reads some rows without an index, which could apply a policy and not count the rows that it removes.
func (t *Table) planOfProbe(ctx context.Context) (plan []byte, err error) {
	// The statements of one request are a transaction.
	const probe = `SET LOCAL enable_indexscan = off; SET LOCAL enable_indexonlyscan = off; SET LOCAL enable_bitmapscan = off;
		EXPLAIN (ANALYZE, TIMING false, FORMAT JSON) SELECT FROM leasemq_outbox probed LIMIT 1000`
	ctx, cancel := t.limitStatement(ctx)
	defer cancel()
	conn, err := t.db.Conn(ctx)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	err = conn.Raw(func(c any) error {
		results, err := c.(*stdlib.Conn).Conn().PgConn().Exec(ctx, probe).ReadAll()
		if err == nil {
			plan = results[len(results)-1].Rows[0][0]
		}
		return err
	})
	return plan, err
}

type planNode struct {
	Alias   string
	Loops   float64 `json:"Actual Loops"`
	Removed float64 `json:"Rows Removed by Filter"`
	Plans   []planNode
}

// countProbed returns how often the table with the alias "probed" was scanned, and how many rows filters have removed.
func (n planNode) countProbed() (scans, removed float64) {
	if strings.HasPrefix(n.Alias, "probed") { // partitions get a suffix
		return n.Loops, n.Removed
	}
	for _, child := range n.Plans {
		s, r := child.countProbed()
		scans, removed = scans+s, removed+r
	}
	return scans, removed
}

func isSerializationFailure(err error) bool {
	e, ok := errors.AsType[*pgconn.PgError](err)
	return ok && e.Code == "40001"
}

func postgresFailure(err error) failure {
	e, ok := errors.AsType[*pgconn.PgError](err)
	switch {
	case !ok:
		return temporary
	case e.Code == "42P01":
		return missingTable
	case e.Code == "42501":
		return missingPrivilege
	case slices.ContainsFunc([]string{"28", "3D", "42"}, func(class string) bool { return strings.HasPrefix(e.Code, class) }):
		return misconfigured // the login, the database, or a column
	case strings.HasSuffix(e.Message, "authentication failed"): // PgBouncer has one code for all errors
		return misconfigured
	}
	return temporary
}
