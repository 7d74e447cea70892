//go:build unix

package main

import (
	"context"
	"errors"
	"log/slog"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/leasemq/leasemq/bench"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/testing/logtest"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/internal/testing/testwait"
)

// examplesIn returns the shell examples in a section of a page in docs.
func examplesIn(t *testing.T, page, title string) []string {
	t.Helper()
	blocks := codeBlocks(section(t, read(t, "../../docs/"+page), title), "sh")
	if len(blocks) == 0 {
		t.Fatalf("%s has no example under %q", page, title)
	}
	return blocks
}

func TestOperatorPagesUseRealCommands(t *testing.T) {
	t.Parallel()
	invocation := regexp.MustCompile(`(?m)(?:^|\| |-u leasemq )leasemq ([^#|>&\n]*)`)
	for _, page := range []string{"install.md", "security.md", "storage.md", "monitoring.md", "standby.md",
		"reference/limits.md"} {
		examples := strings.Join(codeBlocks(read(t, "../../docs/"+page), "sh"), "")
		examples = regexp.MustCompile(`"[^"\n]*"`).ReplaceAllStringFunc(examples, strings.NewReplacer(" ", "_").Replace) // one argument
		lines := invocation.FindAllStringSubmatch(strings.ReplaceAll(examples, "\\\n", ""), -1)
		if len(lines) == 0 {
			t.Errorf("%s has no commands", page)
		}
		for _, line := range lines {
			command, rest, err := new(app).rootCommand().Find(strings.Fields(line[1]))
			if err == nil {
				err = command.ParseFlags(rest)
			}
			if err == nil {
				err = command.ValidateArgs(command.Flags().Args())
			}
			if err != nil {
				t.Errorf("%s: leasemq %s: %v", page, line[1], err)
			}
		}
	}
}

func TestInstallPageExamplesRun(t *testing.T) {
	t.Parallel()
	b := startBroker(t, testdir.New(t), "")
	at(t, b, "", "group", "create", "billing")
	sh := startTypist(t, t.TempDir(), addrEnv+"="+b.Addr)
	sh.runAll(examplesIn(t, "install.md", "## Configure the broker")[0])
	sh.runAll(examplesIn(t, "install.md", "## Keep topics and groups in a file")[0])

	// The account that runs the test may have no access to the data directory of the example.
	config := codeBlocks(read(t, "../../docs/install.md"), "yaml")[0]
	config = strings.ReplaceAll(config, "/var/lib/leasemq", t.TempDir())
	if r := leasemq(t, nil, "config", "check", writeConfig(t, config)); r.code != exitOK {
		t.Errorf("the example configuration is refused: %s%s", r.stdout, r.stderr)
	}
}

func TestStoragePageRestoresABackup(t *testing.T) {
	t.Parallel()
	b := startBroker(t, testdir.New(t), "", "--segment-size", "1MiB")
	at(t, b, "", "send", "--topic", "orders", "hello")
	dir := t.TempDir()
	sh := startTypist(t, dir, addrEnv+"="+b.Addr)
	sh.runAll(strings.Join(examplesIn(t, "storage.md", "## Back up and restore"), ""))
	for _, data := range []string{"restored-data", "streamed-data"} {
		restored := startBroker(t, filepath.Join(dir, data), "")
		r := at(t, restored, "", "pop", "--topic", "orders", "--group", "g", "--until-empty")
		if r.stdout != "hello\n" {
			t.Errorf("the broker on %s delivers %q", data, r.stdout)
		}
	}
}

func TestMonitoringPageExamplesRun(t *testing.T) {
	t.Parallel()
	b := startBroker(t, testdir.New(t), "")
	at(t, b, "", "send", "--topic", "orders", "hello")
	at(t, b, "", "group", "create", "billing", "--topic", "orders")
	at(t, b, "", "pop", "--topic", "orders", "--group", "billing", "--until-empty") // "group advise" needs an ack
	sh := startTypist(t, t.TempDir(), addrEnv+"="+b.Addr)
	// The first example starts the broker.
	sh.runAll(strings.Join(codeBlocks(read(t, "../../docs/monitoring.md"), "sh")[1:], ""))
}

func connectWithTLS(ctx context.Context, addr string) (*client.Client, error) {
	config, err := client.TLSFromEnv()
	if err != nil {
		return nil, err
	}
	return client.Dial(ctx, addr, client.Options{TLS: config})
}

func TestSecurityPageTurnsOnTLS(t *testing.T) {
	const documentedAddr = "127.0.0.1:7651"
	examples := examplesIn(t, "security.md", "## Turn on TLS")
	program := codeBlocks(read(t, "../../docs/security.md"), "go")[0]
	if !strings.Contains(read(t, "docs_unix_test.go"), "\n"+program) {
		t.Errorf("the Go example differs from connectWithTLS:\n%s", program)
	}

	dir := t.TempDir()
	certs := filepath.Join(dir, "leasemq-cert")
	sh := startTypist(t, dir)
	makeCerts, brokerFlags, _ := strings.Cut(examples[0], "leasemq broker ")
	sh.runAll(makeCerts)
	brokerFlags = strings.NewReplacer(documentedAddr, "127.0.0.1:0", "leasemq-cert", certs).Replace(brokerFlags)
	b := startBroker(t, testdir.New(t), "none", strings.Fields(brokerFlags)...)
	sh.runAll(strings.ReplaceAll(examples[1], documentedAddr, b.Addr))

	t.Setenv("LEASEMQ_CA", filepath.Join(certs, "ca.crt"))
	c, err := connectWithTLS(within(t), b.Addr)
	if err != nil {
		t.Fatal(err)
	}
	c.Close()
}

// TestStoryOfUsers switches log-in on and sets limits as security.md says, and gets what it shows. Meanwhile a program
// sends and another one works, and neither notices. No password is in anything that was printed or logged.
func TestStoryOfUsers(t *testing.T) {
	t.Parallel()
	blocks := codeBlocks(section(t, read(t, "../../docs/security.md"), "## Users"), "console")
	if len(blocks) != 3 {
		t.Fatalf("%d blocks", len(blocks))
	}
	dir := t.TempDir()
	var log logtest.Buffer
	b, err := tryBroker(t, bench.ChildOptions{Dir: filepath.Join(dir, "data"), Log: &log})
	if err != nil {
		t.Fatal(err)
	}
	at(t, b, "", "topic", "create", "orders")
	at(t, b, "", "group", "create", "billing", "--session-timeout", "5m") // it outlasts a slow change of password

	sh := startTypist(t, dir, addrEnv+"="+b.Addr)
	does := func(block string) {
		for _, step := range strings.Split("\n"+block, "\n$ ")[1:] {
			command, shown, _ := strings.Cut(step, "\n")
			got := sh.run(command)
			log.Write([]byte(got))
			if strings.HasPrefix(got, "leasemq: from now on every client has to log in") {
				_, got, _ = strings.Cut(got, "\n")
			}
			if strings.TrimSpace(got) != strings.TrimSpace(shown) {
				t.Errorf("%s prints\n%sand the page shows\n%s", command, got, shown)
			}
		}
	}
	does(blocks[0])

	program := func(user string) *client.Client {
		c, err := client.Dial(within(t), b.Addr, client.Options{
			Login: client.LoginFromFile(user, filepath.Join(dir, user+".secret")), Logger: slog.New(slog.NewTextHandler(&log, nil)),
		})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		return c
	}
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var sent, handled atomic.Int64
	worker := program("billing").Consumer("billing", "orders", client.ConsumerOptions{Workers: 2})
	working := make(chan error, 1)
	go func() {
		working <- worker.Run(ctx, func(ctx context.Context, _ *client.Delivery) error {
			handled.Add(1)
			return ctx.Err()
		})
	}()
	enough, done := make(chan struct{}), make(chan error, 1)
	p := program("shop").Producer(client.ProducerOptions{})
	go func() {
		for {
			select {
			case <-enough:
				done <- nil
				return
			default:
			}
			if _, err := p.Send(ctx, &client.Message{Topic: "orders", Body: []byte("x")}); err != nil {
				done <- err
				return
			}
			sent.Add(1)
		}
	}()
	more := func(n *atomic.Int64) {
		t.Helper()
		from := n.Load()
		testwait.Until(t, "the programs make progress", func() bool { return n.Load() >= from+10 })
	}
	more(&handled)
	does(blocks[1])
	more(&sent)
	does(blocks[2]) // limits
	more(&sent)
	close(enough)
	if err := <-done; err != nil {
		t.Errorf("a send fails: %v", err)
	}
	testwait.Until(t, "all messages are handled", func() bool { return handled.Load() >= sent.Load() })
	if s := worker.Stats(); handled.Load() != sent.Load() || s.Sessions != 1 || s.Cancelled+s.Failed+s.Refused != 0 {
		t.Errorf("%d are sent, %d handled: %+v", sent.Load(), handled.Load(), s)
	}
	stop()
	if err := <-working; err != nil {
		t.Error(err)
	}
	if _, err := client.Dial(within(t), b.Addr, client.Options{}); !errors.Is(err, client.ErrLoginRequired) {
		t.Errorf("a stranger gets %v", err)
	}
	for _, user := range []string{"ada", "shop", "billing"} {
		if secret := strings.TrimSpace(read(t, filepath.Join(dir, user+".secret"))); len(secret) != 32 || strings.Contains(log.String(), secret) {
			t.Errorf("the password of %s is in %s", user, log.String())
		}
	}
}
