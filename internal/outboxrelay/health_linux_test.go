package outboxrelay

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/testing/testdb"
	"github.com/leasemq/leasemq/internal/testing/testwait"
)

// These scenarios of TestRelay concern a relay that cannot do its work.

const working, notWorking = "leasemq_outbox_relay_active 1", "leasemq_outbox_relay_active 0"

// useRole makes later relays log in as a new user with the privileges that the manual lists, and returns its name.
func (s *shop) useRole() string {
	if s.server.Kind == testdb.PgBouncer {
		s.t.Skip("the pool knows only one user")
	}
	role := "relay_" + s.url[strings.LastIndex(s.url, "/")+1:]
	s.setPassword("CREATE", role, testdb.Password)
	s.exec("GRANT SELECT, UPDATE, DELETE ON leasemq_outbox TO " + role)
	s.exec("GRANT SELECT, INSERT, UPDATE, DELETE ON leasemq_outbox_relay TO " + role)
	s.url = strings.Replace(s.url, "shop:", role+":", 1)
	return role
}

func (s *shop) setPassword(verb, role, password string) {
	clause := "PASSWORD"
	if s.server.SpeaksMySQL() {
		clause = "IDENTIFIED BY"
	}
	s.exec(fmt.Sprintf("%s USER %s %s '%s'", verb, role, clause, password))
}

func rowSecurity(t *testing.T, s *shop) {
	if s.server.SpeaksMySQL() {
		t.Skip("only PostgreSQL has row security")
	}
	role := s.useRole()
	s.exec("ALTER TABLE leasemq_outbox ENABLE ROW LEVEL SECURITY")
	r := s.startRelay(quick, s.dial)
	r.awaitLog("this relay is active")
	r.awaitLog("row security hides rows")
	r.awaitMetric(notWorking)
	s.exec("CREATE POLICY relay ON leasemq_outbox TO " + role + " USING (current_user LIKE 'relay%')")
	r.awaitMetric(working)
	for _, hiding := range []string{"topic = 'other'", "id = 0", "current_setting('app.tenant', true) IS NOT NULL"} {
		s.exec("ALTER POLICY relay ON leasemq_outbox USING (" + hiding + ")")
		s.add(s.db, "t", "", "")
		r.awaitMetric(notWorking)
		s.exec("ALTER POLICY relay ON leasemq_outbox USING (true)")
		s.awaitWaiting()
		r.awaitMetric(working)
	}
}

func revokedPrivilege(t *testing.T, s *shop) {
	owner := s.url
	role := s.useRole()
	r := s.startRelay(quick, s.dial)
	r.awaitMetric(working)
	s.exec("REVOKE DELETE ON leasemq_outbox FROM " + role)
	s.add(s.db, "t", "", "once")
	r.awaitLog("cannot delete the rows that were sent")
	if strings.Contains(r.metricsText(), "\n"+working) {
		t.Error("the relay looks healthy")
	}
	s.url = owner
	s.startRelay(quick, s.dial)
	s.awaitWaiting()
	s.expectBodies("t", "once")
}

func changedPassword(t *testing.T, s *shop) {
	role := s.useRole()
	var file atomic.Value
	table, err := Open(s.url, func() (string, error) { return file.Load().(string), nil })
	must(t, err)
	defer table.Close()
	table.db.SetMaxIdleConns(0)
	changed := strings.Replace(s.url, testdb.Password, "new-horse", 1)
	file.Store(s.url + "?sslmode=verify-full")
	if table.db.Ping() == nil {
		t.Error("the relay has ignored a new URL that asks for more security")
	}
	file.Store(changed)
	must(t, table.db.Ping())
	s.setPassword("ALTER", role, "new-horse")
	must(t, table.db.Ping())

	ctx, cancel := context.WithTimeout(t.Context(), testwait.Limit)
	defer cancel()
	r := New(table, Options{Takeover: time.Second / 4, EndsWhenRefused: true, Logger: slog.New(slog.DiscardHandler)})
	err = r.Run(ctx, func(ctx context.Context) (*client.Client, error) {
		s.setPassword("ALTER", role, "third-horse")
		return s.dial(ctx)
	})
	if failureOf(err) != misconfigured || strings.Contains(err.Error(), "horse") {
		t.Errorf("with a wrong password: %v", err)
	}
}

func silentHost(t *testing.T, s *shop) {
	if s.server.SpeaksMySQL() {
		t.Skip("MySQL's URL has one host")
	}
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	defer silent.Close()
	table, err := Open(strings.Replace(s.url, "@", "@"+silent.Addr().String()+",", 1)+"?connect_timeout=600", nil)
	must(t, err)
	defer table.Close()
	testwait.NoError(t, func() error {
		statement, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		return table.db.PingContext(statement)
	})
}

func slowQuery(t *testing.T, s *shop) {
	if !s.server.SpeaksMySQL() {
		t.Skip("pgx cancels a statement that it abandons")
	}
	s.add(s.db, "t", "", "")
	table, err := Open(s.url, nil)
	must(t, err)
	defer table.Close()
	err = table.scanOne(t.Context(), "SELECT id FROM leasemq_outbox WHERE SLEEP(600) = 0", nil, new(int))
	const timedOutInMySQL, timedOutInMariaDB = 3024, 1969
	if !errors.Is(err, &mysql.MySQLError{Number: timedOutInMySQL}) && !errors.Is(err, &mysql.MySQLError{Number: timedOutInMariaDB}) {
		t.Errorf("the server has not ended the query: %v", err)
	}
}

func urlOfApplication(t *testing.T, s *shop) {
	_, rest, _ := strings.Cut(s.url, "://")
	accepted := []string{
		"postgresql+psycopg://" + rest + "?keepalives=1&keepalives_idle=30&gssencmode=disable",
		"postgresql+asyncpg://" + rest + "?ssl=prefer&gssencmode=prefer", "postgresql://" + rest + "?schema=public&pgbouncer=true",
		strings.Replace(s.url, "127.0.0.1", "localhost", 1) + "?hostaddr=127.0.0.1",
	}
	if s.server.Kind == testdb.Postgres { // PgBouncer refuses options
		accepted = append(accepted, s.url+"?options=-c+search_path%3Dpublic")
	}
	insecure := s.url + "?ssl=require" // the server has no certificate that the system trusts
	if s.server.SpeaksMySQL() {
		accepted = []string{"mysql+pymysql://" + rest + "?charset=utf8mb4", "mariadb://" + rest + "?ssl-mode=PREFERRED"}
		insecure = s.url + "?ssl-mode=VERIFY_IDENTITY"
	}
	for _, url := range append(accepted, insecure) {
		table, err := Open(url, nil)
		must(t, err)
		if err := table.check(t.Context()); (err != nil) != (url == insecure) {
			t.Errorf("%s: %v", url, err)
		}
		table.Close()
	}
}
