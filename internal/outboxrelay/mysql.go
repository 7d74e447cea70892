package outboxrelay

import (
	"cmp"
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

	"github.com/go-sql-driver/mysql"
)

// MySQLSchema creates the tables in MySQL, unless they exist.
//
//go:embed mysql.sql
var MySQLSchema string

// Statements that lock rows force the primary key, because a scan would wait for the rows of open transactions.
var mySQL = dialect{
	topicAndAge: `SELECT topic, TIMESTAMPDIFF(MICROSECOND, created_at, UTC_TIMESTAMP(6)) / 1e6
		FROM leasemq_outbox FORCE INDEX (leasemq_outbox_waiting)`,
	firstRows: `SELECT id, token, LENGTH(message), IF(LENGTH(message) <= ?, message, '')
		FROM leasemq_outbox FORCE INDEX (leasemq_outbox_waiting) WHERE error = '' AND topic = ? ORDER BY id LIMIT ?`,
	read:   `SELECT message FROM leasemq_outbox FORCE INDEX (PRIMARY)`,
	remove: `DELETE o FROM leasemq_outbox o FORCE INDEX (PRIMARY)`,
	update: `UPDATE leasemq_outbox FORCE INDEX (PRIMARY)`,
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
	config.Params = map[string]string{
		"autocommit": "1", "transaction_isolation": "'READ-COMMITTED'",
		"lock_wait_timeout": lockWaitSeconds, "innodb_lock_wait_timeout": lockWaitSeconds,
	}
	if config.DBName == "" {
		return nil, errors.New("it names no database")
	}
	query := u.Query()
	for name := range query {
		switch value := query.Get(name); name {
		case "socket":
			config.Net, config.Addr = "unix", value
		case "tls":
			config.TLSConfig = value
		case "tls-ca":
			authorities, err := os.ReadFile(value)
			if err != nil {
				return nil, err
			}
			config.TLS = &tls.Config{RootCAs: x509.NewCertPool(), ServerName: u.Hostname()}
			if !config.TLS.RootCAs.AppendCertsFromPEM(authorities) {
				return nil, fmt.Errorf("%s has no certificate in PEM format", value)
			}
		default:
			return nil, fmt.Errorf("the parameter %q is unknown; the parameters are socket, tls and tls-ca", name)
		}
	}
	return mysql.NewConnector(config)
}

func mySQLFailure(err error) failure {
	if e, ok := errors.AsType[*mysql.MySQLError](err); ok {
		switch state := string(e.SQLState[:]); {
		case state == "42S02":
			return missingTable
		case e.Number == 1203 || e.Number == 1226: // limits on the user's connections, which are in the class 42
		case strings.HasPrefix(state, "28"), strings.HasPrefix(state, "42"):
			return misconfigured // the login, the database, or a privilege or column
		}
	}
	return temporary
}
