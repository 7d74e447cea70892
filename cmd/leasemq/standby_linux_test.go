package main

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/leasemq/leasemq/bench"
	"github.com/leasemq/leasemq/internal/testing/logtest"
	"github.com/leasemq/leasemq/internal/testing/testdir"
)

// startStandby runs "leasemq standby" in a process until the returned function stops it.
func startStandby(t *testing.T, config, web string) (stop func()) {
	t.Helper()
	program, err := os.Executable()
	noError(t, err)
	return startStandbyOf(t, program, config, web)
}

// startStandbyOf is startStandby for another build of leasemq.
func startStandbyOf(t *testing.T, program, config, web string) (stop func()) {
	t.Helper()
	var log logtest.Buffer
	c := exec.Command(program, "standby", "--config", config)
	c.Stderr = &log
	noError(t, c.Start())
	t.Cleanup(func() {
		_ = c.Process.Kill()
		if _ = c.Wait(); t.Failed() {
			t.Logf("log of the standby:\n%s", log.String())
		}
	})
	eventually(t, "the standby is ready", func() error {
		answer, err := http.Get("http://" + web + "/readyz")
		if err != nil {
			return err
		}
		defer answer.Body.Close()
		if answer.StatusCode != http.StatusOK {
			return fmt.Errorf("status %d", answer.StatusCode)
		}
		return nil
	})
	return func() { noError(t, c.Process.Signal(syscall.SIGTERM), c.Wait()) }
}

// The standby has the configuration file of the manual, with TLS and a user.
func TestStandbyDrillAndPlannedMove(t *testing.T) {
	t.Parallel()
	etc, dir, web := t.TempDir(), testdir.New(t), reservedAddr(t)
	succeeds(t, "", "cert", "dev", etc, "--host", "mq.example.com")
	secured, secret := reservedAddr(t), filepath.Join(etc, "standby.secret")
	b := startBroker(t, testdir.New(t), "", "--tls-listen", secured, "--tls-cert", etc+"/broker.crt", "--tls-key", etc+"/broker.key")
	noError(t, os.WriteFile(secret, []byte("a long enough password\n"), 0o600))
	at(t, b, "", "user", "add", "standby", "--password-file", secret)
	actAs(t, "standby", "a long enough password")
	commandLine(t, b, "send --topic orders first")
	fails(t, exitError, "no standby follows", "broker", "move", "--addr", b.Addr)

	config := writeConfig(t, strings.NewReplacer(
		"main.example.com:7651", secured, "/etc/leasemq", etc, "/var/lib/leasemq", dir, "127.0.0.1:7652", web,
	).Replace(codeBlocks(read(t, "../../docs/standby.md"), "yaml")[0]))
	stop := startStandby(t, config, web)
	fails(t, exitError, "stop that standby first", "standby", "promote", "--config", config, "--yes")
	stop()
	fails(t, exitError, "Stop the source first", "standby", "promote", "--config", config, "--yes")
	fails(t, exitError, "Stop the source first", "standby", "promote", "--data", dir, "--yes") // without TLS
	if _, err := tryBroker(t, bench.ChildOptions{Dir: dir}); err == nil || !strings.Contains(err.Error(), "standby promote") {
		t.Errorf("a broker on the standby's directory: %v", err)
	}
	succeeds(t, "", "config", "check", writeConfig(t, "data: "+dir+"\n"))
	fails(t, exitError, "belongs to a standby", "log", "repair", "--data", dir)
	fails(t, exitUsage, "needs --data", "standby", "promote", "--config", config, "--new-identity")
	fails(t, exitUsage, "own directory", "standby", "promote", "--config", config, "--data", dir, "--new-identity")
	fails(t, exitError, "Stop the source first", "standby", "promote", "--yes",
		"--config", writeConfig(t, "addr: "+reservedAddr(t)+"\ndata: "+dir+"\n"))

	drill := filepath.Join(testdir.New(t), "drill")
	noError(t, os.CopyFS(drill, os.DirFS(dir)))
	fails(t, exitError, "confirm with --yes", "standby", "promote", "--data", drill, "--new-identity")
	wantAll(t, succeeds(t, "", "standby", "promote", "--data", drill, "--new-identity", "--yes").stderr, "may be lost")
	if read(t, drill+"/receipt.key") == read(t, dir+"/receipt.key") {
		t.Error("the drill has the identity of the source")
	}

	stop = startStandby(t, config, web)
	commandLine(t, b, "send --topic orders second")
	wantAll(t, succeeds(t, "", "broker", "move", "--addr", b.Addr).stdout, "complete on 1 standby")
	stop()
	wantAll(t, succeeds(t, "", "standby", "promote", "--config", config, "--yes").stderr, "The copy is complete")
	fails(t, exitError, "a promoted standby has replaced", "broker", "move", "--cancel", "--addr", b.Addr)
	fails(t, exitError, "If it has been promoted", "standby", "promote", "--config", config, "--yes")
	wantAll(t, commandLine(t, startBroker(t, dir, ""), "pop --topic orders --group g --until-empty").stdout, "first", "second")
}

func TestStandbyFollowsAClusterThroughTheKillOfEachLeader(t *testing.T) {
	t.Parallel()
	certs, dir, web := t.TempDir(), testdir.New(t), reservedAddr(t)
	succeeds(t, "", "cert", "dev", certs)
	nodes := startCluster(t, certs)
	config := writeConfig(t, fmt.Sprintf("addr: %s\ndata: %s\nhttp: %s\n", nodes.addrs(), dir, web))
	stop := startStandby(t, config, web)
	var sent []string
	for _, name := range []string{"a", "b", "c"} {
		succeeds(t, "", "cluster", "transfer", name, "--addr", nodes.addrs())
		noError(t, nodes[name].Kill())
		sent = append(sent, "without-"+name)
		succeeds(t, "", "send", "--topic", "orders", "without-"+name, "--addr", nodes.addrs())
		nodes[name].start(t)
		nodes[name].awaitHTTP(t, "/readyz", http.StatusOK, "ready")
	}
	wantAll(t, succeeds(t, "", "broker", "move", "--addr", nodes.addrs()).stdout, "complete on 1 standby")
	leader := nodes.leader(t, 0)
	for _, n := range nodes {
		noError(t, n.Kill())
	}
	stop()
	succeeds(t, "", "cluster", "force", "--data", leader.dir, "--addr", nodes.addrs(), "--yes")
	wantAll(t, commandLine(t, startBroker(t, leader.dir, ""), "stats").stdout, "handed_over") // only --cancel ends the move
	succeeds(t, "", "log", "verify", "--data", dir)
	succeeds(t, "", "standby", "promote", "--config", config, "--yes")
	wantAll(t, commandLine(t, startBroker(t, dir, ""), "pop --topic orders --group g --until-empty").stdout, sent...)
}

func TestStandbyRefusesBadSettings(t *testing.T) {
	t.Parallel()
	for says, config := range map[string]string{
		"name the source":      "data: /nonexistent\n",
		"name the directory":   "addr: 127.0.0.1:1\n",
		"did you mean data?":   "addr: 127.0.0.1:1\ndate: /nonexistent\n",
		"an address like 127.": "addr: 127.0.0.1:1\ndata: /nonexistent\nhttp: everywhere\n",
	} {
		fails(t, exitUsage, says, "standby", "--config", writeConfig(t, config))
		if strings.HasPrefix(config, "addr") {
			fails(t, exitUsage, says, "config", "check", writeConfig(t, config))
		}
	}
	succeeds(t, "", "config", "check", writeConfig(t, "addr: 127.0.0.1:1,127.0.0.1:2\ndata: /nonexistent\n"))
	fails(t, exitUsage, "/missing", "config", "check", writeConfig(t, "addr: 127.0.0.1:1\ndata: /nonexistent\npassword-file: /missing\n"))
}
