package testdb

import (
	"database/sql"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	_ "github.com/go-sql-driver/mysql"
	_ "github.com/jackc/pgx/v5/stdlib"

	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/internal/testing/testwait"
)

// The kinds of server. PgBouncer is PostgreSQL behind a pool in transaction mode.
const (
	Postgres  = "postgres"
	PgBouncer = "pgbouncer"
	MySQL     = "mysql"
	MariaDB   = "mariadb"
)

// Password is that of the user "shop", who has all privileges.
const Password = "correct-horse-battery"

const nobody = 65534

// Each runs a subtest with a new server of each kind. Only long tests use other servers than PostgreSQL.
func Each(t *testing.T, test func(*testing.T, *Server)) {
	for _, kind := range []string{Postgres, PgBouncer, MySQL, MariaDB} {
		t.Run(kind, func(t *testing.T) {
			if kind != Postgres {
				testsize.NeedLong(t, "it starts another kind of server")
			}
			test(t, Start(t, kind))
		})
	}
}

// Server is a database server that ends with its test.
type Server struct {
	Kind string

	t         testing.TB
	dir       string
	port      string // of the database itself
	addr      string // of the database or its pool
	command   []string
	process   *exec.Cmd
	admin     *sql.DB
	databases atomic.Int32
}

// Start starts a server, or skips the test.
func Start(t testing.TB, kind string) *Server {
	s := &Server{Kind: kind, t: t, port: freePort(t)}
	s.addr = "127.0.0.1:" + s.port
	var err error
	s.dir, err = os.MkdirTemp("", "testdb") // another user cannot enter t.TempDir
	s.must(err)
	t.Cleanup(func() {
		if log, _ := os.ReadFile(s.path("log")); t.Failed() {
			t.Logf("the end of the log of %s:\n%s", kind, log[max(len(log)-3000, 0):])
		}
		os.RemoveAll(s.dir)
	})
	switch kind {
	case MySQL:
		s.prepareMySQL()
	case MariaDB:
		s.prepareMariaDB()
	default:
		s.preparePostgres()
	}
	s.admin = s.open("")
	t.Cleanup(func() {
		s.admin.Close()
		s.Kill()
	})
	s.Restart()
	return s
}

// SpeaksMySQL reports whether the server is MySQL or MariaDB.
func (s *Server) SpeaksMySQL() bool { return s.Kind == MySQL || s.Kind == MariaDB }

func (s *Server) preparePostgres() {
	initdb := s.find("initdb", "/usr/lib/postgresql/*/bin")
	if os.Geteuid() == 0 {
		s.must(os.Chown(s.dir, nobody, nobody))
	}
	s.must(s.start(initdb, "-D", "data", "-U", "shop", "--auth=scram-sha-256", "--pwfile", s.write("password", Password),
		"--no-sync", "--no-locale", "--encoding=UTF8").Wait())
	s.command = []string{filepath.Join(filepath.Dir(initdb), "postgres"), "-D", "data", "-h", "127.0.0.1", "-p", s.port, "-k", ""}
	if _, isBenchmark := s.t.(*testing.B); !isBenchmark {
		s.command = append(s.command, "-c", "fsync=off") // tests kill the server, but not the machine
	}
	if s.Kind != PgBouncer {
		return
	}
	port := freePort(s.t)
	s.addr = "127.0.0.1:" + port
	config := fmt.Sprintf("[databases]\n* = host=127.0.0.1 port=%s\n[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = %s\n"+
		"unix_socket_dir =\npool_mode = transaction\nauth_type = scram-sha-256\nauth_file = %s\nserver_login_retry = 1\n",
		s.port, port, s.write("users", `"shop" "`+Password+`"`))
	pool := s.start(s.find("pgbouncer", "/usr/sbin"), s.write("pgbouncer.ini", config))
	s.t.Cleanup(func() {
		pool.Process.Kill()
		pool.Wait()
	})
}

func (s *Server) prepareMySQL() {
	program := s.find("mysqld", "/usr/sbin")
	if version, _ := exec.Command(program, "--version").Output(); strings.Contains(string(version), "MariaDB") {
		s.skip(program + " is MariaDB, not MySQL")
	}
	s.must(s.start(s.withData(program, "--initialize-insecure")...).Wait())
	s.command = append(s.serving(program), "--mysqlx=OFF")
}

func (s *Server) prepareMariaDB() {
	program := s.find("mariadbd", "/usr/sbin")
	s.must(s.start(s.withData(s.find("mariadb-install-db", "/usr/bin"), "--skip-test-db", "--force")...).Wait())
	s.command = s.serving(program)
}

// withData returns a command of MySQL or MariaDB that uses the server's data directory.
func (s *Server) withData(program string, args ...string) []string {
	if os.Geteuid() == 0 {
		args = append(args, "--user=root")
	}
	return slices.Concat([]string{program, "--no-defaults", "--datadir=" + s.path("data")}, args)
}

func (s *Server) serving(program string) []string {
	users := fmt.Sprintf("CREATE USER IF NOT EXISTS shop IDENTIFIED BY '%s';\nGRANT ALL ON *.* TO shop WITH GRANT OPTION;", Password)
	return s.withData(program, "--bind-address=127.0.0.1", "--port", s.port, "--socket", s.path("socket"),
		"--init-file", s.write("users.sql", users))
}

// Kill ends the server as a crash does.
func (s *Server) Kill() {
	if s.process == nil {
		return
	}
	if s.SpeaksMySQL() {
		s.process.Process.Kill()
	} else {
		s.process.Process.Signal(syscall.SIGQUIT) // unlike SIGKILL, it also ends the server's children at once
	}
	s.process.Wait()
	s.process = nil
}

// Restart kills the server if it runs, and returns when it has recovered.
func (s *Server) Restart() {
	s.Kill()
	s.process = s.start(s.command...)
	testwait.NoError(s.t, func() error {
		_, err := s.admin.Exec("SELECT 1")
		return err
	})
}

// NewDatabase creates a database, runs the statements of a script in it, and returns connections to it and its URL.
func (s *Server) NewDatabase(t testing.TB, script string) (db *sql.DB, url string) {
	t.Helper()
	name := fmt.Sprint("shop", s.databases.Add(1))
	if _, err := s.admin.Exec("CREATE DATABASE " + name); err != nil {
		t.Fatal(err)
	}
	db = s.open(name)
	t.Cleanup(func() { db.Close() })
	for statement := range strings.SplitSeq(script, ";") {
		if strings.TrimSpace(statement) == "" {
			continue
		}
		if _, err := db.Exec(statement); err != nil {
			t.Fatalf("%s: %v", statement, err)
		}
	}
	return db, s.url(name)
}

func (s *Server) url(database string) string {
	if s.SpeaksMySQL() {
		return fmt.Sprintf("mysql://shop:%s@%s/%s", Password, s.addr, database)
	}
	if database == "" {
		database = "postgres"
	}
	return fmt.Sprintf("postgres://shop:%s@%s/%s", Password, s.addr, database)
}

// Source returns the arguments of sql.Open for a URL of NewDatabase.
func Source(url string) (driver, source string) {
	if rest, ok := strings.CutPrefix(url, "mysql://"); ok {
		return "mysql", strings.NewReplacer("@", "@tcp(", "/", ")/").Replace(rest) + "?interpolateParams=true"
	}
	return "pgx", url + "?default_query_exec_mode=exec"
}

func (s *Server) open(database string) *sql.DB {
	db, err := sql.Open(Source(s.url(database)))
	s.must(err)
	return db
}

// find returns the path of a program in PATH or in Debian's directory for it.
func (s *Server) find(program, directory string) string {
	if path, err := exec.LookPath(program); err == nil {
		return path
	}
	paths, _ := filepath.Glob(filepath.Join(directory, program))
	if len(paths) == 0 {
		s.skip(program + " is not installed; see .ci/databases")
	}
	return paths[len(paths)-1]
}

// skip skips the test. It also tells the terminal, if there is one, because "go test ./..." hides all output of a package
// that passes.
func (s *Server) skip(reason string) {
	if terminal, err := os.OpenFile("/dev/tty", os.O_WRONLY, 0); err == nil {
		fmt.Fprintf(terminal, "SKIPPED: %s, because %s\n", s.t.Name(), reason)
		terminal.Close()
	}
	s.t.Skip(reason)
}

func (s *Server) start(command ...string) *exec.Cmd {
	log, err := os.OpenFile(s.path("log"), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	s.must(err)
	defer log.Close()
	c := exec.Command(command[0], command[1:]...)
	c.Dir, c.Stdout, c.Stderr = s.dir, log, log
	c.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if !s.SpeaksMySQL() && os.Geteuid() == 0 { // PostgreSQL and PgBouncer refuse to run as root
		c.SysProcAttr.Credential = &syscall.Credential{Uid: nobody, Gid: nobody}
	}
	s.must(c.Start())
	return c
}

func (s *Server) path(name string) string { return filepath.Join(s.dir, name) }

func (s *Server) write(name, text string) (path string) {
	s.must(os.WriteFile(s.path(name), []byte(text+"\n"), 0o644))
	s.must(os.Chmod(s.path(name), 0o644)) // whatever the umask
	return s.path(name)
}

func (s *Server) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

// FreeAddr returns an address for another server that a test restarts.
func FreeAddr(t testing.TB) string { return "127.0.0.1:" + freePort(t) }

// freePort returns a port below those that the system assigns, so no connection takes it while its server is down.
func freePort(t testing.TB) (port string) {
	testwait.NoError(t, func() error {
		port = fmt.Sprint(10_000 + rand.IntN(10_000))
		l, err := net.Listen("tcp", "127.0.0.1:"+port)
		if err != nil {
			return err
		}
		return l.Close()
	})
	return port
}
