package main

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/goccy/go-yaml"

	project "github.com/leasemq/leasemq"
)

func TestVersionSaysWhatItReadsAndWrites(t *testing.T) {
	simulate(t, func(t *testing.T) {
		v := object(t, leasemq(t, nil, "version", "-o", "json").stdout)
		for _, name := range []string{"version", "protocol", "go", "platform"} {
			if v[name] == nil {
				t.Errorf("there is no %s in %v", name, v)
			}
		}
		if v["version"] != project.Version() {
			t.Errorf("the version is %v, want %s", v["version"], project.Version())
		}
		if format, _ := v["cluster_format"].(map[string]any); format["reads_from"] != 8.0 || format["writes"] != 11.0 {
			t.Errorf("the format of a cluster is %v", format)
		}
		b := newBroker(t)
		at(t, b, "x", "send", "--topic", "t")
		b.stop()
		for name, pattern := range map[string]string{"log_format": "log/*.log", "snapshot_format": "snapshots/*.snap"} {
			files, _ := filepath.Glob(filepath.Join(b.Dir, pattern))
			if len(files) == 0 {
				t.Fatalf("there is no %s", pattern)
			}
			head := make([]byte, 12)
			f, err := os.Open(files[0])
			if err != nil {
				t.Fatal(err)
			}
			_, err = io.ReadFull(f, head)
			f.Close()
			if err != nil {
				t.Fatal(err)
			}
			format, _ := v[name].(map[string]any)
			if written := float64(binary.LittleEndian.Uint32(head[8:])); format["writes"] != written || format["reads_from"] != 1.0 {
				t.Errorf("%s has version %v; said is %v", files[0], written, v[name])
			}
		}
	})
}

func TestHealth(t *testing.T) {
	t.Parallel()
	if r := leasemq(t, nil, "health"); r.code != exitUsage || !strings.Contains(r.stderr, "needs the setting 'http'") {
		t.Errorf("without a port: exit code %d, %s", r.code, r.stderr)
	}
	b := startBroker(t, t.TempDir(), "", "--http", "127.0.0.1:0")
	found := metricsAt.FindStringSubmatch(b.LastLines())
	if found == nil {
		t.Fatalf("the log does not say where the metrics are:\n%s", b.LastLines())
	}
	setenv(t, "LEASEMQ_HTTP", strings.TrimPrefix(found[1], "http://"))
	for _, args := range [][]string{{"health"}, {"health", "--ready"}} {
		if r := leasemq(t, nil, args...); r.code != exitOK || r.stdout != "ready\n" {
			t.Errorf("%v: exit code %d, %s%s", args, r.code, r.stdout, r.stderr)
		}
	}
	if err := b.Kill(); err != nil {
		t.Fatal(err)
	}
	if r := leasemq(t, nil, "health"); r.code != exitError || r.stdout != "" {
		t.Errorf("without a broker: exit code %d, %s%s", r.code, r.stdout, r.stderr)
	}
}

// TestSystemdIsTold: a unit of type notify is active when clients can connect.
func TestSystemdIsTold(t *testing.T) {
	dir, err := os.MkdirTemp("", "notify") // a socket's path may have 107 bytes
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(dir)
	socket, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: filepath.Join(dir, "s"), Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}
	defer socket.Close()
	socket.SetReadDeadline(time.Now().Add(patience))
	said := func() string {
		b := make([]byte, 100)
		n, err := socket.Read(b)
		if err != nil {
			t.Fatal(err)
		}
		return string(b[:n])
	}
	t.Setenv("NOTIFY_SOCKET", filepath.Join(dir, "s"))
	b := startBroker(t, t.TempDir(), "")
	if got := said(); got != "READY=1" {
		t.Errorf("after the start: %q", got)
	}
	if err := b.Stop(patience); err != nil {
		t.Fatal(err)
	}
	if got := said(); got != "STOPPING=1" {
		t.Errorf("at the end: %q", got)
	}
}

func TestManualPages(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if r := leasemq(t, nil, "man", dir); r.code != exitOK {
		t.Fatal(r.stderr)
	}
	page, err := os.ReadFile(filepath.Join(dir, "leasemq.1"))
	if err != nil {
		t.Fatal(err)
	}
	if !strings.Contains(string(page), "\n  2  the command line is wrong") {
		t.Errorf("the table of exit codes has lost its lines:\n%s", page)
	}
	if _, err := os.Stat(filepath.Join(dir, "leasemq-topic-create.1")); err != nil {
		t.Error(err)
	}
}

// TestTimeToStop: whoever ends a broker waits until it has stopped in order.
func TestTimeToStop(t *testing.T) {
	t.Parallel()
	for path, setting := range map[string]string{
		"package/leasemq.service": `(?m)^TimeoutStopSec=(\d+)$`, "kubernetes.yaml": `(?m)^ +terminationGracePeriodSeconds: (\d+)$`,
		"kubernetes-cluster.yaml": `(?m)^ +terminationGracePeriodSeconds: (\d+)$`,
	} {
		text, err := os.ReadFile("../../deploy/" + path)
		if err != nil {
			t.Fatal(err)
		}
		found := regexp.MustCompile(setting).FindSubmatch(text)
		if found == nil {
			t.Errorf("%s has no %s", path, setting)
			continue
		}
		if seconds, _ := strconv.Atoi(string(found[1])); time.Duration(seconds)*time.Second < 2*stopTime {
			t.Errorf("%s ends a broker after %d s; an orderly stop may take %v", path, seconds, stopTime)
		}
	}
}

// TestKubernetesSettings: the variables in the file are settings, with values that a broker starts with.
func TestKubernetesSettings(t *testing.T) {
	t.Parallel()
	text, err := os.ReadFile("../../deploy/kubernetes.yaml")
	if err != nil {
		t.Fatal(err)
	}
	set := 0
	for documents := yaml.NewDecoder(bytes.NewReader(text)); ; {
		var object struct {
			Spec struct {
				Template struct {
					Spec struct {
						Containers []struct {
							Env []struct{ Name, Value string }
						}
					}
				}
			}
		}
		if err := documents.Decode(&object); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			t.Fatal(err)
		}
		for _, c := range object.Spec.Template.Spec.Containers {
			for _, v := range c.Env {
				setenv(t, v.Name, v.Value)
				set++
			}
		}
	}
	if set == 0 {
		t.Fatal("no variables are set")
	}
	if r := leasemq(t, nil, "config", "check"); r.code != exitOK || r.stderr != "" {
		t.Errorf("exit code %d, %s", r.code, r.stderr)
	}
}

// A cluster IP refuses connections while no pod is ready, and clients take a refusal as proof that the broker is down.
func TestKubernetesServiceIsHeadless(t *testing.T) {
	t.Parallel()
	services := 0
	for document := range strings.SplitSeq(read(t, "../../deploy/kubernetes.yaml"), "\n---\n") {
		var object struct {
			Kind string
			Spec struct {
				ClusterIP string `yaml:"clusterIP"`
				NotReady  bool   `yaml:"publishNotReadyAddresses"`
			}
		}
		if err := yaml.Unmarshal([]byte(document), &object); err != nil {
			t.Fatal(err)
		}
		if object.Kind != "Service" {
			continue
		}
		if services++; object.Spec.ClusterIP != "None" || !object.Spec.NotReady {
			t.Errorf("a Service has %+v", object.Spec)
		}
	}
	if services == 0 {
		t.Error("there is no Service")
	}
}

// unitValues returns the values of a key in the systemd unit.
func unitValues(t *testing.T, key string) (values []string) {
	t.Helper()
	for line := range strings.Lines(read(t, "../../deploy/package/leasemq.service")) {
		if value, ok := strings.CutPrefix(strings.TrimSpace(line), key+"="); ok {
			values = append(values, value)
		}
	}
	return values
}

// runUnitCommand runs a leasemq command of the systemd unit with another configuration file.
func runUnitCommand(t *testing.T, line, config string) result {
	t.Helper()
	args, ok := strings.CutPrefix(strings.ReplaceAll(line, defaultConfigFile, writeConfig(t, config)), "/usr/bin/leasemq ")
	if !ok {
		t.Fatalf("%q does not run leasemq", line)
	}
	return leasemq(t, nil, strings.Fields(args)...)
}

func TestSystemdReloadFailsForARefusedConfiguration(t *testing.T) {
	t.Parallel()
	check := unitValues(t, "ExecReload")[0]
	for config, want := range map[string]int{
		"retention: 1h\n": exitOK,
		"retention: 1\n":  exitUsage,
		"tls-listen: 127.0.0.1:0\ntls-cert: /missing\ntls-key: /missing\n": exitUsage,
	} {
		if r := runUnitCommand(t, check, config); r.code != want {
			t.Errorf("%q: %+v, want exit code %d", config, r, want)
		}
	}
}

func TestSystemdRestartsACrashButNotAConfigurationError(t *testing.T) {
	final := unitValues(t, "RestartPreventExitStatus")
	if r := runUnitCommand(t, unitValues(t, "ExecStart")[0], "retention: 1\n"); !slices.Contains(final, strconv.Itoa(r.code)) {
		t.Errorf("a mistake gives exit code %d, and the unit is restarted unless it is one of %v", r.code, final)
	}

	number := func(key string) int {
		n, err := strconv.Atoi(strings.Join(unitValues(t, key), ""))
		if err != nil {
			t.Fatalf("%s: %v", key, err)
		}
		return n
	}
	if number("StartLimitBurst")*number("RestartSec") >= number("StartLimitIntervalSec") {
		t.Error("a start that keeps failing never reaches the start limit")
	}

	for _, pair := range unitValues(t, "Environment") {
		name, value, _ := strings.Cut(pair, "=")
		t.Setenv(name, value)
	}
	t.Chdir(t.TempDir()) // for a core dump
	c, log, _, _ := loggingBroker(t)
	if err := c.Process.Signal(syscall.SIGABRT); err != nil { // the runtime ends as it does after a panic
		t.Fatal(err)
	}
	io.Copy(io.Discard, log)
	c.Wait()
	if code := c.ProcessState.ExitCode(); slices.Contains(final, strconv.Itoa(code)) {
		t.Errorf("a crash gives exit code %d, after which the unit is not restarted", code)
	}
}
