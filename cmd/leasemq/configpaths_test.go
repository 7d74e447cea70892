package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/client"
)

func TestAtMostTwentyMistakesAreListed(t *testing.T) {
	t.Parallel()
	text := "retention: " + strings.Repeat("x", 100_000) + "\n"
	for i := range 499 {
		text += fmt.Sprintf("key%d: 1\n", i)
	}
	file := writeConfig(t, text)
	r := leasemq(t, nil, "config", "check", file, "-o", "json")
	if n := strings.Count(r.stderr, file+":"); r.code != exitUsage || n != 20 || len(r.stderr) > 10_000 ||
		!strings.Contains(r.stderr, "and 480 more") {
		t.Errorf("exit code %d, %d mistakes in %d bytes:\n%.2000s", r.code, n, len(r.stderr), r.stderr)
	}
	if found := object(t, r.stdout); len(found["mistakes"].([]any)) != 20 || found["more_mistakes"] != 480.0 {
		t.Errorf("the JSON is %.2000s", r.stdout)
	}
}

func TestRelativePathsInTheConfigurationAreWarnedOf(t *testing.T) {
	dir := t.TempDir()
	t.Chdir(dir)
	if err := os.WriteFile("token", []byte("t0ken\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	file := writeConfig(t, "data: state\nhttp: 127.0.0.1:0\nmetrics-token-file: token\n")
	r := leasemq(t, nil, "config", "check", file)
	for _, want := range []string{file + ":1: data is a relative path", dir + "/state", file + ":3", dir + "/token"} {
		if r.code != exitOK || !strings.Contains(r.stderr, want) {
			t.Errorf("config check: %+v, want %q", r, want)
		}
	}
	// The flag --data overrides the file, and a relative path on the command line surprises nobody.
	log := startBroker(t, "other", "", "--config", file).LastLines()
	if !strings.Contains(log, dir+"/token") || strings.Count(log, "relative path") != 1 {
		t.Errorf("the start logged:\n%s", log)
	}
}

func TestOfflineCommandsTakeTheDataDirectoryFromTheConfiguration(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "x", "send", "--topic", "t")
		backup, data := filepath.Join(t.TempDir(), "backup"), filepath.Join(t.TempDir(), "data")
		at(t, b, "", "backup", backup)
		fails(t, exitUsage, "data", "restore", backup)
		fails(t, exitUsage, "does not set 'data'", "restore", backup, "--config", writeConfig(t, "retention: 1h\n"))
		fails(t, exitUsage, "unknown key", "restore", backup, "--config", writeConfig(t, "dta: /x\n"))
		file := writeConfig(t, "data: "+data+"\n")
		for _, args := range [][]string{{"restore", backup}, {"log", "verify"}, {"log", "dump", "--limit", "1"}} {
			if r := leasemq(t, nil, append(args, "--config", file)...); r.code != exitOK {
				t.Fatalf("%v: %+v", args, r)
			}
		}
		if got := at(t, newBroker(t, "--data", data), "", "pop", "--topic", "t", "--group", "g", "--max", "1").stdout; got != "x\n" {
			t.Errorf("the restored broker delivered %q", got)
		}
	})
}

func TestTLSFromEnvAgreesWithTheCommand(t *testing.T) {
	dir := devCertificates(t)
	b := startBroker(t, t.TempDir(), "", "--tls-listen", "127.0.0.1:0", "--tls-cert", dir+"/broker.crt",
		"--tls-key", dir+"/broker.key", "--tls-client-ca", dir+"/ca.crt")
	_, addr, _ := strings.Cut(b.LastLines(), "with TLS, on ")
	addr, _, _ = strings.Cut(addr, `"`)
	if config, err := client.TLSFromEnv(); config != nil || err != nil {
		t.Fatalf("without variables: %v, %v", config, err)
	}
	good := map[string]string{
		"tls": "true", "ca": dir + "/ca.crt", "cert": dir + "/client.crt", "cert-key": dir + "/client.key",
		"server-name": "localhost",
	}
	for _, spoiled := range []string{"", "tls", "ca", "cert", "cert-key", "server-name"} {
		for flag, variable := range secureEnv {
			t.Setenv(variable, good[flag])
			if flag == spoiled {
				t.Setenv(variable, "wrong")
			}
		}
		config, err := client.TLSFromEnv()
		if err == nil {
			var c *client.Client
			if c, err = client.Dial(within(t), addr, client.Options{TLS: config}); err == nil {
				c.Close()
			}
		}
		r := leasemq(t, nil, "topic", "list", "--addr", addr)
		if want := spoiled == ""; (err == nil) != want || (r.code == exitOK) != want {
			t.Errorf("with a wrong %q the client got %v, and the command %+v", spoiled, err, r)
		}
	}
}
