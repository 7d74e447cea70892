package main

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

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
	b := startBroker(t, t.TempDir(), "", "--http", "127.0.0.1:0", "--http-tls", "--tls-cert", dir+"/broker.crt", "--tls-key", dir+"/broker.key", "--metrics-token-file", dir+"/token")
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
