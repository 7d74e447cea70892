package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/internal/testing/testwait"
)

// fakeSystem gives a shell the commands sudo and systemctl, which act on the directory $ETC and on the shell's own
// children.
const fakeSystem = `
asService() { exec env -u LEASEMQ_ADDR -u LEASEMQ_CA -u LEASEMQ_USER -u LEASEMQ_PASSWORD_FILE "$@"; }
sudo() {
	case "$*" in
	"-u leasemq leasemq standby promote"*) shift 2; (asService "$@" --config "$ETC/standby.yaml");;
	"-u leasemq "*) shift 2; (asService "$@");;
	"install -o leasemq "*) shift 3; install "$@";;
	*) "$@";;
	esac
}
systemctl() {
	for unit; do :; done
	case "$1 $unit" in
	"enable leasemq") asService leasemq broker --config "$ETC/leasemq.yaml" >>"$ETC/log" 2>&1 & echo $! >"$ETC/$unit.pid";;
	enable*|start*) asService leasemq standby --config "$ETC/standby.yaml" >>"$ETC/log" 2>&1 & echo $! >"$ETC/$unit.pid";;
	*) [ -f "$ETC/$unit.pid" ] || return 0; pid=$(cat "$ETC/$unit.pid"); rm "$ETC/$unit.pid"; kill $pid; wait $pid;;
	esac
}
powerOff() { for f in "$ETC"/*.pid; do [ -f "$f" ] && kill -9 $(cat "$f") && rm "$f"; done; wait; }
`

// machine is a shell with the directories and ports of one host.
type machine struct {
	*typist
	etc, data, plain, secured, web string
}

// story is an installation that follows docs/standby.md.
type story struct {
	*testing.T
	home   string // the operator's files, which all machines share
	source []*machine
	dns    atomic.Pointer[[]*machine] // where mq.example.com leads
}

func (s *story) newMachine() *machine {
	m := &machine{etc: s.TempDir(), data: filepath.Join(testdir.New(s.T), "leasemq")}
	m.plain, m.secured, m.web = reservedAddr(s.T), reservedAddr(s.T), reservedAddr(s.T)
	m.typist = startTypist(s.T, s.home, "ETC="+m.etc, addrEnv+"="+m.secured, "LEASEMQ_CA="+s.home+"/ca.crt",
		userEnv+"=ada", passwordFileEnv+"="+s.home+"/ada.secret")
	m.run(fakeSystem + ":")
	s.Cleanup(func() {
		if m.run("powerOff"); s.Failed() {
			s.Log(m.run(`tail -n 30 "$ETC/log"`))
		}
	})
	return m
}

// localize replaces the paths and addresses of the page with those of the test.
func (s *story) localize(m *machine, text string) string {
	var addrs []string
	for _, x := range s.source {
		addrs = append(addrs, x.secured)
	}
	return strings.NewReplacer("/etc/leasemq", m.etc, "/var/lib/leasemq", m.data, "main.example.com:7651", strings.Join(addrs, ","),
		"0.0.0.0:7651", m.secured, "127.0.0.1:7652", m.web, "&&\n", "&&").Replace(text)
}

// do types an example of the page.
func (s *story) do(m *machine, title string, example int) {
	s.Helper()
	m.runAll(s.localize(m, examplesIn(s.T, "standby.md", title)[example]))
}

func (s *story) writeSettings(m *machine, name string, example int, more string) {
	text := s.localize(m, codeBlocks(read(s.T, "../../docs/standby.md"), "yaml")[example])
	noError(s.T, os.WriteFile(filepath.Join(m.etc, name), []byte(text+more), 0o600))
}

func (m *machine) otherSettings() string {
	return fmt.Sprintf("listen: %s\nhttp: %s\nsegment-size: 8MiB\n", m.plain, m.web)
}

func (s *story) awaitReady(m *machine) {
	s.Helper()
	eventually(s.T, "GET /readyz", func() error {
		answer, err := http.Get("http://" + m.web + "/readyz")
		if err != nil {
			return err
		}
		defer answer.Body.Close()
		if answer.StatusCode != http.StatusOK {
			return fmt.Errorf("status %d", answer.StatusCode)
		}
		return nil
	})
}

// startStory starts a source with TLS and users, and returns it with a machine on which its standby is ready.
func startStory(t *testing.T, nodes int) (s *story, spare *machine) {
	s = &story{T: t, home: t.TempDir()}
	succeeds(t, "", "cert", "dev", s.home, "--host", "mq.example.com")
	noError(t, os.WriteFile(s.home+"/ada.secret", []byte("a long enough password\n"), 0o600))
	var members []string
	for i := range nodes {
		s.source, members = append(s.source, s.newMachine()), append(members, fmt.Sprintf("n%d=%s", i, reservedAddr(t)))
	}
	secret := writeSecret(t, "0123456789abcdef")
	for i, m := range s.source {
		more := m.otherSettings()
		if nodes > 1 {
			more += fmt.Sprintf("node: n%d\ncluster: [%s]\ncluster-secret-file: %s\n", i, strings.Join(members, ", "), secret)
		}
		s.writeSettings(m, "leasemq.yaml", 1, more)
		m.runAll(`install -m 600 broker.crt broker.key "$ETC"` + "\nsystemctl enable --now leasemq\n")
	}
	for _, m := range s.source {
		s.awaitReady(m)
	}
	s.pointNameAt(s.source...)
	s.source[0].runAll("leasemq user add ada --password-file ada.secret\nleasemq send --topic orders first\n")
	s.do(s.source[0], "## Set up a standby", 0)
	spare = s.newMachine()
	s.setUpStandby(spare)
	return s, spare
}

func (s *story) setUpStandby(m *machine) {
	s.Helper()
	s.writeSettings(m, "standby.yaml", 0, "")
	s.writeSettings(m, "leasemq.yaml", 1, m.otherSettings())
	s.do(m, "## Set up a standby", 1)
	s.awaitReady(m)
}

func (s *story) pointNameAt(machines ...*machine) { s.dns.Store(&machines) }

// dial connects to the clients' DNS name.
func (s *story) dial() *client.Client {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(read(s.T, s.home+"/ca.crt")))
	var turn atomic.Int64
	c, err := client.Dial(within(s.T), "mq.example.com:7651", client.Options{
		TLS:   &tls.Config{RootCAs: roots},
		Login: func(context.Context) (string, string, error) { return "ada", "a long enough password", nil },
		Dialer: func(ctx context.Context, _ string) (net.Conn, error) {
			machines := *s.dns.Load()
			return new(net.Dialer).DialContext(ctx, "tcp", machines[int(turn.Add(1))%len(machines)].secured)
		},
	})
	noError(s.T, err)
	s.Cleanup(func() { c.Close() })
	return c
}

func (s *story) drill(m *machine) {
	s.Helper()
	addr := reservedAddr(s.T)
	example := strings.ReplaceAll(s.localize(m, examplesIn(s.T, "standby.md", "## Practice the take-over")[0]), "127.0.0.1:7750", addr)
	prepare, broker, _ := strings.Cut(example, "sudo -u leasemq leasemq broker")
	m.runAll(prepare)
	m.runAll(fmt.Sprintf("asService leasemq broker %s --http %s >>\"$ETC/log\" 2>&1 & echo $! >\"$ETC/drill.pid\"\n",
		strings.TrimSpace(broker), reservedAddr(s.T)))
	awaitText(s.T, "first\n", func() string {
		return m.run("LEASEMQ_CA= leasemq pop --topic orders --group drill --create --until-empty --addr " + addr)
	})
	m.runAll("systemctl stop drill\n")
	s.awaitReady(m)
}

func (s *story) moveTo(m *machine) {
	s.Helper()
	const title = "## Move without a loss"
	wantAll(s.T, m.run("{ "+s.localize(m, examplesIn(s.T, "standby.md", title)[0])+"}"), "The copy is complete. ", "To start")
	s.pointNameAt(m)
	s.awaitReady(m)
	noError(s.T, s.dial().Ping(within(s.T)))
}

func (s *story) wantOrders(m *machine, bodies ...string) {
	s.Helper()
	wantAll(s.T, m.run("leasemq pop --topic orders --group check --create --until-empty"), bodies...)
}

func forEachSource(t *testing.T, test func(s *story, spare *machine)) {
	t.Parallel()
	testsize.NeedPrograms(t, "install", "env", "head", "base64", "cp", "mv", "tail")
	for name, nodes := range map[string]int{"single broker": 1, "cluster": 3} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(startStory(t, nodes))
		})
	}
}

func TestStandbyPageDrillLossAndReturn(t *testing.T) {
	forEachSource(t, func(s *story, spare *machine) {
		const asStandby = "LEASEMQ_USER=standby LEASEMQ_PASSWORD_FILE=standby.secret "
		wantAll(s.T, s.source[0].run(asStandby+"leasemq topic purge orders --yes"), "user standby lacks the right")
		s.drill(spare)
		c := s.dial()
		for _, m := range s.source {
			m.run("powerOff")
		}
		s.pointNameAt(spare)
		s.do(spare, "## Take over after a loss", 0)
		_, err := c.Producer(client.ProducerOptions{}).Send(within(s.T), &client.Message{Topic: "orders", Body: []byte("second")})
		noError(s.T, err)
		s.wantOrders(spare, "first", "second")

		for _, m := range s.source {
			m.runAll("systemctl enable --now leasemq\n")
		}
		awaitText(s.T, "replaced", func() string { return s.source[0].run("leasemq stats") })
		spare.run("powerOff")
		s.pointNameAt(s.source...)
		s.do(s.source[0], "## Return to the old data", 0)
		_, err = c.Producer(client.ProducerOptions{}).Send(within(s.T), &client.Message{Topic: "orders", Body: []byte("third")})
		noError(s.T, err)
		s.wantOrders(s.source[0], "first", "third")
	})
}

func TestStandbyPageMovesThereAndBackWithALongJob(t *testing.T) {
	forEachSource(t, func(s *story, spare *machine) {
		const title = "## Move without a loss"
		old, c := s.source, s.dial()
		sender := c.Producer(client.ProducerOptions{Create: true})
		send := func(topic, body string) {
			s.Helper()
			_, err := sender.Send(within(s.T), &client.Message{Topic: topic, Body: []byte(body)})
			noError(s.T, err)
		}
		started, finish, ended := make(chan struct{}, 9), make(chan struct{}), make(chan error, 9)
		go c.Work(s.Context(), "long", "long", func(ctx context.Context, _ *client.Delivery) error {
			started <- struct{}{}
			select {
			case <-finish:
			case <-ctx.Done():
			}
			ended <- ctx.Err()
			return ctx.Err()
		})
		send("long", "job")
		testwait.Until(s.T, "the job runs", func() bool { return len(started) > 0 })

		first, _, _ := strings.Cut(s.localize(spare, examplesIn(s.T, "standby.md", title)[0]), "&&")
		spare.runAll(first + "\n")
		awaitText(s.T, "has handed over", func() (states string) {
			for _, m := range old {
				_, state := getHTTP(s.T, "http://"+m.web+"/readyz")
				states += state
			}
			return states
		})
		s.do(spare, title, 2) // calls it off
		send("orders", "called off")

		s.moveTo(spare)
		send("orders", "there")
		for _, m := range old {
			s.do(m, title, 1)
			s.do(m, "## Move back", 0)
		}
		s.source = []*machine{spare}
		s.setUpStandby(old[0])
		s.moveTo(old[0])
		send("orders", "back")

		close(finish)
		noError(s.T, <-ended)
		awaitStat(s.T, c, "leases", 0)
		if len(started) > 1 {
			s.Error("the long job has run twice")
		}
		s.wantOrders(old[0], "first", "called off", "there", "back")
	})
}
