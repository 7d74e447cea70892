package outboxrelay

import (
	"context"
	"database/sql/driver"
	_ "embed"
	"errors"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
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
	read:   `SELECT message FROM leasemq_outbox`,
	remove: `DELETE FROM leasemq_outbox`,
	update: `UPDATE leasemq_outbox`,
	claim: `INSERT INTO leasemq_outbox_relay AS r (id, owner, expires_at) VALUES (1, $1, now() + make_interval(secs => $2))
		ON CONFLICT (id) DO UPDATE SET owner = excluded.owner, expires_at = excluded.expires_at
		WHERE r.owner = excluded.owner OR r.expires_at NOT BETWEEN now() AND excluded.expires_at + interval '1 minute'`,
	numbersParameters: true,
}

func connectPostgres(url string) (driver.Connector, error) {
	config, err := pgx.ParseConfig(url)
	if invalid, ok := errors.AsType[*pgconn.ParseConfigError](err); ok {
		invalid.ConnString = "..." // pgx does not promise to find the password in it
	}
	if err != nil {
		return nil, err
	}
	config.DefaultQueryExecMode = pgx.QueryExecModeExec // named prepared statements fail behind PgBouncer
	config.RuntimeParams["client_encoding"] = "UTF8"
	if config.RuntimeParams["application_name"] == "" {
		config.RuntimeParams["application_name"] = "leasemq outbox relay"
	}
	return stdlib.GetConnector(*config, stdlib.OptionAfterConnect(acceptAnyBytes)), nil
}

// acceptAnyBytes lets the relay read and mark a row that is not UTF-8. A database in SQL_ASCII can store such a row, and
// would otherwise fail every query that returns it. That encoding converts nothing, so valid rows stay the same.
func acceptAnyBytes(ctx context.Context, c *pgx.Conn) error {
	if c.PgConn().ParameterStatus("server_encoding") != "SQL_ASCII" {
		return nil
	}
	_, err := c.Exec(ctx, "SET client_encoding = 'SQL_ASCII'") // PgBouncer keeps this setting for each client
	if err != nil {
		c.Close(ctx)
	}
	return err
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
	case slices.ContainsFunc([]string{"28", "3D", "42"}, func(class string) bool { return strings.HasPrefix(e.Code, class) }):
		return misconfigured // the login, the database, or a privilege or column
	case strings.HasSuffix(e.Message, "authentication failed"): // PgBouncer has one code for all errors
		return misconfigured
	}
	return temporary
}
