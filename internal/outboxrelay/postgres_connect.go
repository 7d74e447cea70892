package outboxrelay

import (
	"cmp"
	"context"
	"database/sql/driver"
	"errors"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/stdlib"
)

// hostTimeout is the default of connect_timeout for a URL with several hosts.
const hostTimeout = 4 * time.Second

var (
	// ignoredByPostgres only tune the application's driver or pool. Go turns TCP keep-alives on by itself.
	ignoredByPostgres = []string{
		"keepalives", "keepalives_idle", "keepalives_interval", "keepalives_count", "tcp_user_timeout",
		"fallback_application_name", "load_balance_hosts", "sslcompression", "gsslib", "gssdelegation",
		"pgbouncer", "connection_limit", "pool", "pool_timeout", "prepare_threshold", "prepared_statement_cache_size",
		"statement_cache_size", "conn_max_age", "conn_health_checks", "pool_max_conns", "pool_min_conns", "pool_min_idle_conns",
		"pool_max_conn_lifetime", "pool_max_conn_lifetime_jitter", "pool_max_conn_idle_time", "pool_health_check_period",
	}
	// unsupportedSecurity has the parameters of libpq that pgx lacks, each with the values that ask for no more than pgx does.
	unsupportedSecurity = map[string][]string{
		"gssencmode": {"disable", "prefer"}, "requiressl": {"0"}, "ssl_min_protocol_version": {"TLSv1", "TLSv1.1", "TLSv1.2"},
		"ssl_max_protocol_version": {"TLSv1.3"}, "sslcrl": nil, "sslcrldir": nil, "requirepeer": nil,
	}
)

func connectPostgres(text string, hosts *hostMemory) (driver.Connector, error) {
	config, err := pgx.ParseConfig(text)
	if err == nil && config.RuntimeParams["ssl"] != "" { // asyncpg's name for sslmode
		if strings.Contains(text, "sslmode=") {
			return nil, errors.New("it has both ssl and sslmode")
		}
		mode := strings.Replace(config.RuntimeParams["ssl"], "false", "disable", 1)
		config, err = pgx.ParseConfig(text + "&sslmode=" + url.QueryEscape(mode))
	}
	if invalid, ok := errors.AsType[*pgconn.ParseConfigError](err); ok {
		invalid.ConnString = "..." // pgx does not promise to find the password in it
	}
	if err == nil {
		err = cmp.Or(useHostAddr(config), keepServerSettings(config.RuntimeParams))
	}
	if err != nil {
		return nil, err
	}
	config.DefaultQueryExecMode = pgx.QueryExecModeExec // named prepared statements fail behind PgBouncer
	config.RuntimeParams["client_encoding"] = "UTF8"
	config.RuntimeParams["application_name"] = cmp.Or(config.RuntimeParams["application_name"], "leasemq outbox relay")
	config.ValidateConnect = pgconn.ValidateConnectTargetSessionAttrsReadWrite // a standby is of no use to the relay
	if hasSeveralHosts(config) {
		config.ConnectTimeout = cmp.Or(config.ConnectTimeout, hostTimeout)
	}
	return &postgresConnector{config, hosts}, nil
}

func hasSeveralHosts(config *pgx.ConnConfig) bool {
	return slices.ContainsFunc(config.Fallbacks, func(f *pgconn.FallbackConfig) bool { return f.Host != config.Host || f.Port != config.Port })
}

// useHostAddr applies libpq's hostaddr, which replaces the look-up of the host's name. TLS still verifies that name.
func useHostAddr(config *pgx.ConnConfig) error {
	address := config.RuntimeParams["hostaddr"]
	if delete(config.RuntimeParams, "hostaddr"); address == "" {
		return nil
	}
	if network, _ := pgconn.NetworkAddress(config.Host, config.Port); network != "tcp" || hasSeveralHosts(config) || net.ParseIP(address) == nil {
		return errors.New("hostaddr must be one IP address, and the URL must name one host")
	}
	config.LookupFunc = func(context.Context, string) ([]string, error) { return []string{address}, nil }
	return nil
}

// keepServerSettings removes the parameters that belong to other clients. pgx sends all that it does not know to the server.
func keepServerSettings(parameters map[string]string) error {
	if schema := parameters["schema"]; schema != "" && schema != "public" { // Prisma's name
		parameters["search_path"] = pgx.Identifier{schema}.Sanitize()
	}
	if options := parameters["options"]; strings.HasPrefix(options, "-c+") { // SQLAlchemy writes a space as +
		parameters["options"] = strings.ReplaceAll(options, "+", " ")
	}
	for name, value := range parameters {
		harmless, concernsSecurity := unsupportedSecurity[name]
		if concernsSecurity && value != "" && !slices.Contains(harmless, value) {
			return fmt.Errorf("the relay cannot provide what the parameter %s asks for; use sslmode=verify-full instead", name)
		}
		if concernsSecurity || name == "ssl" || name == "schema" || slices.Contains(ignoredByPostgres, name) {
			delete(parameters, name)
		}
	}
	return nil
}

// hostMemory holds the addresses that have given no connection. pgx always tries a URL's addresses in the same order,
// so a silent one would otherwise use up the time of every statement.
type hostMemory struct{ failed sync.Map }

var errSkipped = errors.New("skipped, because it has failed before")

type postgresConnector struct {
	config *pgx.ConnConfig
	hosts  *hostMemory
}

func (c *postgresConnector) Driver() driver.Driver { return stdlib.GetDefaultDriver() }

// Connect tries the addresses that have failed only after all others.
func (c *postgresConnector) Connect(ctx context.Context) (driver.Conn, error) {
	conn, err := c.connect(ctx, true)
	if errors.Is(err, errSkipped) && ctx.Err() == nil {
		c.hosts.failed.Clear()
		return c.connect(ctx, false)
	}
	return conn, err
}

func (c *postgresConnector) connect(ctx context.Context, skipsFailed bool) (driver.Conn, error) {
	type attemptKey struct{}
	var tried []string
	config := *c.config
	config.DialFunc = func(ctx context.Context, network, address string) (net.Conn, error) {
		if ctx.Value(attemptKey{}) != nil && ctx.Err() == nil { // pgx also dials later, to cancel a statement
			if _, failed := c.hosts.failed.Load(address); failed && skipsFailed {
				return nil, errSkipped
			}
			tried = append(tried, address)
		}
		return c.config.DialFunc(ctx, network, address)
	}
	conn, err := stdlib.GetConnector(config, stdlib.OptionAfterConnect(acceptAnyBytes)).Connect(context.WithValue(ctx, attemptKey{}, true))
	for _, address := range tried {
		if err != nil || address != tried[len(tried)-1] {
			c.hosts.failed.Store(address, nil)
		}
	}
	return conn, err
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
