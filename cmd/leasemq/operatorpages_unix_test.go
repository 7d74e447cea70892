//go:build unix

package main

import (
	"context"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/client"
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

// runAll runs each line of an example, and fails the test unless all of them succeed.
func (s *typist) runAll(example string) {
	s.t.Helper()
	for line := range strings.Lines(example) {
		if out := s.run("{\n" + line + "echo exit=$?; }"); !strings.HasSuffix(out, "exit=0\n") {
			s.t.Fatalf("%s%s", line, out)
		}
	}
}

func TestOperatorPagesUseRealCommands(t *testing.T) {
	t.Parallel()
	invocation := regexp.MustCompile(`(?m)(?:^|\| )leasemq ([^#|>&\n]*)`)
	for _, page := range []string{"install.md", "security.md", "storage.md", "monitoring.md",
		"reference/limits.md", "reference/storage-rules.md"} {
		examples := strings.Join(codeBlocks(read(t, "../../docs/"+page), "sh"), "")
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
	b := startBroker(t, t.TempDir(), "")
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
	b := startBroker(t, t.TempDir(), "", "--segment-size", "1MiB")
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
	b := startBroker(t, t.TempDir(), "")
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
	if !strings.Contains(read(t, "operatorpages_unix_test.go"), "\n"+program) {
		t.Errorf("the Go example differs from connectWithTLS:\n%s", program)
	}

	dir := t.TempDir()
	certs := filepath.Join(dir, "leasemq-cert")
	sh := startTypist(t, dir)
	makeCerts, brokerFlags, _ := strings.Cut(examples[0], "leasemq broker ")
	sh.runAll(makeCerts)
	brokerFlags = strings.NewReplacer(documentedAddr, "127.0.0.1:0", "leasemq-cert", certs).Replace(brokerFlags)
	b := startBroker(t, t.TempDir(), "none", strings.Fields(brokerFlags)...)
	sh.runAll(strings.ReplaceAll(examples[1], documentedAddr, b.Addr))

	t.Setenv("LEASEMQ_CA", filepath.Join(certs, "ca.crt"))
	c, err := connectWithTLS(within(t), b.Addr)
	if err != nil {
		t.Fatal(err)
	}
	c.Close()
}
