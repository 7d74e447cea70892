package outboxrelay

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"database/sql/driver"
	_ "embed"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	"strings"
	"time"

	"github.com/go-sql-driver/mysql"
)

// MySQLSchema creates the tables in MySQL or MariaDB, unless they exist. Each of them reads one of the topic's two
// collations, which tell "t" from "t ".
//
//go:embed mysql.sql
var MySQLSchema string

// Statements that lock rows force the primary key, because a scan would wait for the rows of open transactions.
var mySQL = dialect{
	topicAndAge: `SELECT topic, TIMESTAMPDIFF(MICROSECOND, created_at, UTC_TIMESTAMP(6)) / 1e6
		FROM leasemq_outbox FORCE INDEX (leasemq_outbox_waiting)`,
	firstRows: `SELECT id, token, LENGTH(message), IF(LENGTH(message) <= ?, message, '')
		FROM leasemq_outbox FORCE INDEX (leasemq_outbox_waiting) WHERE error = '' AND topic = ? ORDER BY id LIMIT ?`,
	nextRows: `SELECT id, token, LENGTH(message), IF(LENGTH(message) <= ?, message, '')
		FROM leasemq_outbox FORCE INDEX (leasemq_outbox_waiting) WHERE error = '' AND topic = ? AND id > ? ORDER BY id LIMIT ?`,
	read:     `SELECT message FROM leasemq_outbox FORCE INDEX (PRIMARY)`,
	remove:   `DELETE o FROM leasemq_outbox o FORCE INDEX (PRIMARY)`,
	update:   `UPDATE leasemq_outbox FORCE INDEX (PRIMARY)`,
	newToken: `UUID()`,
	// The second assignment sees the result of the first. A row that stays as it was does not count as affected.
	claim: `INSERT INTO leasemq_outbox_relay (id, owner, expires_at)
		VALUES (1, ?, UTC_TIMESTAMP(6) + INTERVAL (? * 1e6) MICROSECOND) ON DUPLICATE KEY UPDATE
		owner = IF(expires_at NOT BETWEEN UTC_TIMESTAMP(6) AND VALUES(expires_at) + INTERVAL 1 MINUTE, VALUES(owner), owner),
		expires_at = IF(owner = VALUES(owner), VALUES(expires_at), expires_at)`,
}

func connectMySQL(text string) (driver.Connector, error) {
	u, err := url.Parse(text)
	if err != nil {
		return nil, errors.New("it must look like mysql://USER:PASSWORD@HOST:PORT/DATABASE") // err quotes the URL
	}
	config := mysql.NewConfig()
	config.User = u.User.Username()
	config.Passwd, _ = u.User.Password()
	config.Net, config.Addr = "tcp", net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), "3306"))
	config.DBName, config.TLSConfig = strings.TrimPrefix(u.Path, "/"), "preferred"
	config.InterpolateParams = true // saves two round trips per statement
	config.Logger = &mysql.NopLogger{}
	// The server must end a wait for a lock before the relay abandons it. It does not notice that the connection is
	// closed, so the retries would use up the connections that the application needs.
	lockWaitSeconds := fmt.Sprint(statementTimeout.Seconds() / 2)
	config.Params = map[string]string{"autocommit": "1", "lock_wait_timeout": lockWaitSeconds, "innodb_lock_wait_timeout": lockWaitSeconds}
	if config.DBName == "" {
		return nil, errors.New("it names no database")
	}
	parameters, err := mySQLParameters(u.RawQuery)
	if err != nil {
		return nil, err
	}
	if path, ok := parameters["socket"]; ok {
		config.Net, config.Addr = "unix", path
	}
	if mode, ok := parameters["tls"]; ok {
		config.TLSConfig = mode
	}
	if path, ok := parameters["tls-ca"]; ok {
		authorities, err := os.ReadFile(path)
		if err != nil {
			return nil, err
		}
		config.TLS = &tls.Config{RootCAs: x509.NewCertPool(), ServerName: u.Hostname()}
		if !config.TLS.RootCAs.AppendCertsFromPEM(authorities) {
			return nil, fmt.Errorf("%s has no certificate in PEM format", path)
		}
	}
	connector, err := mysql.NewConnector(config)
	return mySQLConnector{connector}, err
}

// tlsOfSSLMode translates the ssl-mode of MySQL's own clients. VERIFY_CA becomes stricter.
var tlsOfSSLMode = map[string]string{
	"disabled": "false", "preferred": "preferred", "required": "skip-verify", "verify_ca": "true", "verify_identity": "true",
}

// mySQLParameters returns the values of socket, tls and tls-ca, which may have the names that other drivers use. It
// refuses an unknown parameter, because that may ask for more security.
func mySQLParameters(rawQuery string) (map[string]string, error) {
	query, err := url.ParseQuery(rawQuery)
	if err != nil {
		return nil, errors.New("its parameters must be separated by &")
	}
	parameters := map[string]string{}
	for given, values := range query {
		for _, value := range values {
			var name string
			switch strings.NewReplacer("-", "", "_", "").Replace(strings.ToLower(given)) {
			case "socket", "unixsocket":
				name = "socket"
			case "tls", "ssl":
				name = "tls"
			case "sslmode":
				name, value = "tls", cmp.Or(tlsOfSSLMode[strings.ToLower(value)], value)
			case "tlsca", "sslca":
				name = "tls-ca"
			case "charset", "encoding", "collation", "useunicode", "parsetime", "loc", "timeout", "connecttimeout", "readtimeout",
				"writetimeout", "reconnect", "pool", "pooltimeout", "connectionlimit", "connmaxage", "connhealthchecks":
				continue // it only tunes the application's driver or pool
			default:
				return nil, fmt.Errorf("the parameter %q is unknown; the parameters are socket, tls and tls-ca", given)
			}
			if earlier, ok := parameters[name]; ok && earlier != value {
				return nil, fmt.Errorf("it has contradicting values for %s", name)
			}
			parameters[name] = value
		}
	}
	return parameters, nil
}

// mySQLConnector adds the settings whose variables differ between MySQL and MariaDB.
type mySQLConnector struct{ driver.Connector }

const unknownVariable = 1193

// Connect also makes the server end a query before the relay abandons it. The server would otherwise go on with it, so
// the retries would add ever more load to a server that is already slow.
func (c mySQLConnector) Connect(ctx context.Context) (driver.Conn, error) {
	conn, err := c.Connector.Connect(ctx)
	if err != nil {
		return nil, err
	}
	set := func(setting ...any) error {
		_, err := conn.(driver.ExecerContext).ExecContext(ctx, "SET SESSION "+fmt.Sprint(setting...), nil)
		return err
	}
	const limit = statementTimeout - time.Second
	err = set("max_execution_time = ", limit.Milliseconds())
	if errors.Is(err, &mysql.MySQLError{Number: unknownVariable}) { // MariaDB
		err = set("max_statement_time = ", limit.Seconds())
	}
	if err == nil {
		err = set("TRANSACTION ISOLATION LEVEL READ COMMITTED")
	}
	if err != nil {
		conn.Close()
		return nil, err
	}
	return conn, nil
}

func mySQLFailure(err error) failure {
	if e, ok := errors.AsType[*mysql.MySQLError](err); ok {
		switch state := string(e.SQLState[:]); {
		case state == "42S02":
			return missingTable
		case e.Number == 1142 || e.Number == 1143:
			return missingPrivilege
		case e.Number == 1203 || e.Number == 1226: // limits on the user's connections, which are in the class 42
		case strings.HasPrefix(state, "28"), strings.HasPrefix(state, "42"):
			return misconfigured // the login, the database, or a column
		}
	}
	return temporary
}
