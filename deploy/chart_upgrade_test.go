package deploy

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// The chart's checks look up what is installed. These tests answer those lookups from a map, and .ci/kubernetes repeats
// several of them on a real cluster.

// installed returns the objects of a healthy release named leasemq, with its pods and claims.
func installed(t *testing.T, values string) objects {
	t.Helper()
	all := render(t, "leasemq", values)
	for i := range int(field(all["StatefulSet leasemq"], "spec.replicas").(uint64)) {
		all.add("Pod", fmt.Sprint("leasemq-", i), map[string]any{"conditions": []any{map[string]any{"type": "Ready", "status": "True"}}})
		all.add("PersistentVolumeClaim", fmt.Sprint("data-leasemq-", i), map[string]any{})
	}
	return all
}

func (all objects) add(kind, name string, status map[string]any) {
	all[kind+" "+name] = map[string]any{"apiVersion": "v1", "kind": kind, "metadata": map[string]any{"name": name}, "status": status}
}

// serve answers the lookups of Helm, and returns a kubeconfig file that leads to it.
func (all objects) serve(t *testing.T) string {
	t.Helper()
	mux := http.NewServeMux()
	handle := func(pattern string, answer func(name string) any) {
		mux.HandleFunc("GET "+pattern, func(w http.ResponseWriter, r *http.Request) {
			if body := answer(r.PathValue("name")); body == nil {
				http.NotFound(w, r)
			} else {
				w.Header().Set("Content-Type", "application/json")
				json.NewEncoder(w).Encode(body)
			}
		})
	}
	var groups []any
	for version, kinds := range map[string][]string{
		"v1":      {"Pod", "Secret", "PersistentVolumeClaim", "Service", "ConfigMap"},
		"apps/v1": {"StatefulSet", "Deployment"}, "batch/v1": {"Job"}, "policy/v1": {"PodDisruptionBudget"}, "networking.k8s.io/v1": {"NetworkPolicy"},
		"monitoring.coreos.com/v1": {"PodMonitor", "PrometheusRule"},
	} {
		group := "/api/v1"
		if name, isNamed := strings.CutSuffix(version, "/v1"); isNamed {
			group = "/apis/" + version
			groups = append(groups, map[string]any{"name": name, "versions": []any{map[string]any{"groupVersion": version, "version": "v1"}}})
		}
		var resources []any
		for _, kind := range kinds {
			plural := strings.ToLower(kind) + "s"
			resources = append(resources, map[string]any{"name": plural, "kind": kind, "namespaced": true})
			handle(group+"/namespaces/shop/"+plural+"/{name}", func(name string) any { return all[kind+" "+name] })
			handle(group+"/namespaces/shop/"+plural, func(string) any {
				items := []any{}
				for key, object := range all {
					if strings.HasPrefix(key, kind+" ") {
						items = append(items, object)
					}
				}
				return map[string]any{"apiVersion": "v1", "kind": kind + "List", "items": items}
			})
		}
		handle(group, func(string) any { return map[string]any{"groupVersion": version, "resources": resources} })
	}
	handle("/api", func(string) any { return map[string]any{"versions": []string{"v1"}} })
	handle("/apis", func(string) any { return map[string]any{"groups": groups} })
	handle("/version", func(string) any { return map[string]any{"major": "1", "minor": "34", "gitVersion": "v1.34.0"} })
	server := httptest.NewServer(mux)
	t.Cleanup(server.Close)
	file := filepath.Join(t.TempDir(), "kubeconfig")
	config := fmt.Sprintf("{current-context: c, contexts: [{name: c, context: {cluster: c}}], clusters: [{name: c, cluster: {server: %q}}]}", server.URL)
	if err := os.WriteFile(file, []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

// template renders a release with new values, while all is installed.
func (all objects) template(t *testing.T, release, values string) (string, error) {
	t.Helper()
	return helm(t, values, "template", release, "--namespace", "shop", "--is-upgrade", "--dry-run=server",
		"--disable-openapi-validation", "--kubeconfig", all.serve(t))
}

func TestChartRefusesDangerousChanges(t *testing.T) {
	t.Parallel()
	const open = "users.open=true" // it leaves the same annotations as the default of version 0.10
	scaledTo := func(replicas int) func(objects) {
		return func(all objects) { field(all["StatefulSet leasemq"], "spec").(map[string]any)["replicas"] = replicas }
	}
	leftClaims := func(all objects) { all.add("PersistentVolumeClaim", "data-leasemq-2", map[string]any{}) }
	without := func(key string) func(objects) { return func(all objects) { delete(all, key) } }
	promotion := func(status string) func(objects) {
		return func(all objects) { all.add("Job", "leasemq-promote", map[string]any{status: 1}) }
	}
	for name, c := range map[string]struct {
		before, after string
		event         func(objects)
		refusal       string // empty if the change is allowed
		canConfirm    bool
	}{
		"a new setting":               {before: "nodes=3", after: "nodes=3,settings.retention=7d"},
		"growth":                      {before: "nodes=1", after: "nodes=3"},
		"the first user":              {before: open, after: "users.existingSecret=admin"},
		"still open":                  {before: open, after: open},
		"an unasked login":            {before: open, after: "nodes=1", refusal: "users.open=true", canConfirm: true},
		"a forgotten Secret":          {before: "users.existingSecret=admin", after: "nodes=1", refusal: "has data already"},
		"a deleted password":          {before: "nodes=1", event: without("Secret leasemq-login"), after: "nodes=1", refusal: "has data already"},
		"a second install":            {before: "nodes=1", event: without("StatefulSet leasemq"), after: "nodes=1"},
		"a login on an open volume":   {before: open, event: without("StatefulSet leasemq"), after: "nodes=1", refusal: "has data already"},
		"a password for a copy":       {before: promoted, event: promotion("succeeded"), after: "nodes=1", refusal: "has data already"},
		"growth after a rollback":     {before: "nodes=1", event: leftClaims, after: "nodes=3"},
		"a stop while a node is down": {before: "nodes=3", event: without("Pod leasemq-0"), after: "nodes=3,stopped=true"},
		"still stopped":               {before: "stopped=true", after: "stopped=true,settings.retention=7d"},
		"a start":                     {before: "stopped=true", after: "nodes=1", refusal: "is stopped", canConfirm: true},
		"a start after kubectl scale": {before: "nodes=1", event: scaledTo(0), after: "nodes=1", refusal: "is stopped", canConfirm: true},
		"three to one":                {before: "nodes=3", after: "nodes=1", refusal: "cannot become a single broker"},
		"five to three":               {before: "nodes=5", after: "nodes=3", refusal: "still counts 5 nodes", canConfirm: true},
		"another name":                {before: "nodes=1", after: "fullnameOverride=other", refusal: "empty volumes"},
		"another selector":            {before: "nodes=3", after: "nodes=3,nameOverride=mq", refusal: "Keep nameOverride"},
		"another size":                {before: "nodes=1", after: "persistence.size=60Gi", refusal: "cannot change the volumes"},
		"another secret":              {before: "nodes=3", after: "nodes=3,cluster.existingSecret=other", refusal: "could not join", canConfirm: true},
		"other segments":              {before: "nodes=3", after: "nodes=3,settings.segment-size=64MiB", refusal: "segment-size", canConfirm: true},
		"TLS on":                      {before: "nodes=1", after: "tls.existingSecret=tls", refusal: "port 7650", canConfirm: true},
		"TLS off":                     {before: "tls.existingSecret=tls", after: "nodes=1", refusal: "port 7651", canConfirm: true},
		"users off":                   {before: "users.existingSecret=admin", after: open, refusal: "keeps its users", canConfirm: true},
		"broker to standby":           {before: "nodes=1", after: standby, refusal: "a standby cannot take over"},
		"standby to broker":           {before: standby, after: open, refusal: "standby.promote=true"},
		"a promotion":                 {before: promoted, event: promotion("succeeded"), after: open + ",tls.existingSecret=tls,settings.segment-size=64MiB"},
		"an old promotion":            {before: promoted, event: without("Job leasemq-promote"), after: open},
		"a failed promotion": {
			before: promoted, event: promotion("failed"), after: open, refusal: "has not succeeded", canConfirm: true,
		},
		"a node is down": {
			before: "nodes=3", event: without("Pod leasemq-0"), after: "nodes=3", refusal: "not ready: leasemq-0", canConfirm: true,
		},
		"the last node is down": {before: "nodes=3", event: without("Pod leasemq-2"), after: "nodes=3"},
		"one node on three volumes": {
			before: "nodes=3", event: without("StatefulSet leasemq"), after: "nodes=1", refusal: "earlier cluster", canConfirm: true,
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			all := installed(t, c.before)
			if c.event != nil {
				c.event(all)
			}
			_, err := all.template(t, "leasemq", c.after)
			if (err == nil) != (c.refusal == "") || !strings.Contains(fmt.Sprint(err), c.refusal) {
				t.Fatalf("got %v, want the refusal %q", err, c.refusal)
			}
			confirmation := regexp.MustCompile(`confirm=\S+`).FindString(fmt.Sprint(err))
			if (confirmation != "") != c.canConfirm {
				t.Fatalf("the confirmation is %q", confirmation)
			}
			if c.canConfirm {
				if _, err := all.template(t, "leasemq", c.after+","+confirmation); err != nil {
					t.Errorf("with %s: %v", confirmation, err)
				}
			}
		})
	}
}
