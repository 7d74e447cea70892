package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/goccy/go-yaml"

	"github.com/leasemq/leasemq/internal/server"
	"github.com/leasemq/leasemq/internal/testing/testdir"
)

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
	b := startBroker(t, testdir.New(t), "")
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
		if seconds, _ := strconv.Atoi(string(found[1])); time.Duration(seconds)*time.Second < 2*server.StopTime {
			t.Errorf("%s ends a broker after %d s; an orderly stop may take %v", path, seconds, server.StopTime)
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
	mountLogin(t)
	if r := leasemq(t, nil, "config", "check"); r.code != exitOK || r.stderr != "" {
		t.Errorf("exit code %d, %s", r.code, r.stderr)
	}
}

// mountLogin stands in for the Secrets that the manifests mount.
func mountLogin(t *testing.T) {
	for _, name := range []string{"LEASEMQ_FIRST_USER_PASSWORD_FILE", "LEASEMQ_PASSWORD_FILE", "LEASEMQ_METRICS_TOKEN_FILE"} {
		setenv(t, name, writeSecret(t, "0123456789abcdef"))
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

// kubernetesSpec has the fields of a StatefulSet, a Service and a PodDisruptionBudget that a cluster depends on.
type kubernetesSpec struct {
	Replicas       int
	ServiceName    string `yaml:"serviceName"`
	Policy         string `yaml:"podManagementPolicy"`
	ClusterIP      string `yaml:"clusterIP"`
	NotReady       bool   `yaml:"publishNotReadyAddresses"`
	MaxUnavailable int    `yaml:"maxUnavailable"`
	UpdateStrategy struct {
		RollingUpdate struct{ Partition int } `yaml:"rollingUpdate"`
	} `yaml:"updateStrategy"`
	Template struct {
		Spec struct {
			Containers []struct {
				Env []struct{ Name, Value string }
			}
		}
	}
}

func TestKubernetesCluster(t *testing.T) {
	t.Parallel()
	specs := map[string]kubernetesSpec{}
	for document := range strings.SplitSeq(read(t, "../../deploy/kubernetes-cluster.yaml"), "\n---\n") {
		var object struct {
			Kind     string
			Metadata struct{ Name string }
			Spec     kubernetesSpec
		}
		if err := yaml.Unmarshal([]byte(document), &object); err != nil {
			t.Fatal(err)
		}
		specs[object.Kind+" "+object.Metadata.Name] = object.Spec
	}
	set := specs["StatefulSet leasemq"]
	if peers := specs["Service "+set.ServiceName]; set.Policy != "Parallel" || peers.ClusterIP != "None" || !peers.NotReady {
		t.Fatalf("the nodes cannot find each other before they are ready: policy %q, Service %+v", set.Policy, peers)
	}
	if n := specs["PodDisruptionBudget leasemq"].MaxUnavailable; n != (set.Replicas-1)/2 {
		t.Errorf("%d of %d nodes may be disrupted", n, set.Replicas)
	}
	// With the policy Parallel, a RollingUpdate deletes a pod while another one is down, whatever the budget says.
	if partition := set.UpdateStrategy.RollingUpdate.Partition; partition != set.Replicas {
		t.Errorf("with the partition %d, an update restarts pods by itself, and can stop a majority", partition)
	}
	env := map[string]string{}
	for _, v := range set.Template.Spec.Containers[0].Env {
		env[v.Name] = strings.ReplaceAll(v.Value, "$(NAMESPACE)", "shop")
		setenv(t, v.Name, env[v.Name])
	}
	addrs, err := (&server.ClusterConfig{Members: []string{env["LEASEMQ_CLUSTER"]}}).PeerAddrs()
	if err != nil || len(addrs) != set.Replicas {
		t.Fatalf("%d replicas have the addresses %v: %v", set.Replicas, addrs, err)
	}
	for i := range set.Replicas {
		pod := fmt.Sprintf("leasemq-%d", i)
		if want := pod + "." + set.ServiceName + ".shop.svc.cluster.local:7660"; addrs[pod] != want {
			t.Errorf("node %s has the address %q, want %q", pod, addrs[pod], want)
		}
	}
	// Loopback addresses keep the check from looking these names up.
	setenv(t, "LEASEMQ_CLUSTER", "leasemq-0=127.0.0.1:1,leasemq-1=127.0.0.1:2,leasemq-2=127.0.0.1:3")
	setenv(t, "LEASEMQ_NODE", "leasemq-0")
	setenv(t, "LEASEMQ_CLUSTER_SECRET_FILE", writeSecret(t, "0123456789abcdef"))
	mountLogin(t)
	if r := leasemq(t, nil, "config", "check"); r.code != exitOK || r.stderr != "" {
		t.Errorf("exit code %d, %s", r.code, r.stderr)
	}
}

// TestPrometheusScrapes runs Prometheus with the file of deploy/, with only names of machines and files replaced.
func TestPrometheusScrapes(t *testing.T) {
	t.Parallel()
	program, err := exec.LookPath("prometheus")
	if err != nil {
		t.Skip("there is no Prometheus")
	}
	dir := devCertificates(t)
	if err := os.WriteFile(dir+"/token", []byte("t0ken\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	b := startBroker(t, testdir.New(t), "", "--http", "127.0.0.1:0", "--http-tls", "--tls-cert", dir+"/broker.crt", "--tls-key", dir+"/broker.key", "--metrics-token-file", dir+"/token")
	at(t, b, "x\n", "send", "--topic", "t")
	at(t, b, "", "pop", "--topic", "t", "--group", "g", "--until-empty")
	found := metricsAt.FindStringSubmatch(b.LastLines())
	if found == nil {
		t.Fatalf("the log does not say where the metrics are:\n%s", b.LastLines())
	}
	config := read(t, "../../deploy/prometheus/prometheus.yml")
	for from, to := range map[string]string{
		`"desk-1:7652"`: `"` + strings.TrimPrefix(found[1], "https://") + `"`, "/etc/prometheus/leasemq-ca.crt": dir + "/ca.crt", "/etc/prometheus/leasemq-token": dir + "/token",
		"scrape_interval: 15s": "scrape_interval: 1s\n  scrape_timeout: 1s",
	} {
		if !strings.Contains(config, from) {
			t.Errorf("the file does not have %s", from)
		}
		config = strings.ReplaceAll(config, from, to)
	}
	work := t.TempDir()
	for name, text := range map[string]string{"prometheus.yml": config, "alerts.yml": read(t, "../../deploy/prometheus/alerts.yml")} {
		if err := os.WriteFile(filepath.Join(work, name), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	addr := reservedAddr(t)
	ctx, stop := context.WithCancel(t.Context())
	c := exec.CommandContext(ctx, program, "--config.file="+work+"/prometheus.yml", "--storage.tsdb.path="+work+"/data", "--web.listen-address="+addr)
	out, err := os.Create(work + "/log")
	if err != nil {
		t.Fatal(err)
	}
	c.Stdout, c.Stderr = out, out
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() {
		stop()
		_ = c.Wait() // it was killed
	}()
	for _, query := range []string{`leasemq_messages_sent_total{job="leasemq"}==1`, `leasemq_group_messages_settled_total{job="leasemq-groups",group="g"}==1`} {
		eventually(t, query, func() error {
			if len(askPrometheus(t, addr, query)) != 1 {
				return fmt.Errorf("it finds nothing\n%s", read(t, work+"/log"))
			}
			return nil
		})
	}
}

// askPrometheus returns what an expression finds. Prometheus may just be starting: then it is nothing.
func askPrometheus(t *testing.T, addr, query string) (rows []any) {
	t.Helper()
	r, err := http.Get("http://" + addr + "/api/v1/query?query=" + url.QueryEscape(query))
	if err != nil {
		return nil
	}
	defer r.Body.Close()
	if r.StatusCode != http.StatusOK {
		return nil
	}
	var answer struct{ Data struct{ Result []any } }
	if err := json.NewDecoder(r.Body).Decode(&answer); err != nil {
		t.Fatal(err)
	}
	return answer.Data.Result
}

// TestAlertsNameCommands: each alert has a command that shows more, and that exists.
func TestAlertsNameCommands(t *testing.T) {
	t.Parallel()
	text := regexp.MustCompile(`\{\{.*?\}\}`).ReplaceAllString(read(t, "../../deploy/prometheus/alerts.yml"), "x")
	alerts := strings.Split(text, "- alert: ")[1:]
	if len(alerts) < 10 {
		t.Fatalf("%d alerts", len(alerts))
	}
	for _, alert := range alerts {
		name, _, _ := strings.Cut(alert, "\n")
		_, line, found := strings.Cut(alert, "command: leasemq ")
		line, _, _ = strings.Cut(line, "\n")
		command, rest, err := (&app{}).rootCommand().Find(strings.Fields(line))
		if err == nil {
			err = command.ParseFlags(rest)
		}
		if err == nil {
			err = command.ValidateArgs(command.Flags().Args())
		}
		if !found || err != nil || command.RunE == nil {
			t.Errorf("%s: leasemq %s: %v", name, line, err)
		}
	}
}
