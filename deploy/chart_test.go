package deploy

import (
	"bytes"
	"fmt"
	"io/fs"
	"maps"
	"os/exec"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/goccy/go-yaml"

	"github.com/leasemq/leasemq"
	"github.com/leasemq/leasemq/internal/testing/testsize"
)

const (
	chart = "deploy/helm/leasemq"
	// everything turns on each option of a broker's release.
	everything = "nodes=5,tls.existingSecret=tls,users.existingSecret=admin,api.enabled=true,settings.retention=7d," +
		"definitions.topics.orders.queues=4,gateway.enabled=true,gateway.keysSecret=keys,monitoring.podMonitor.enabled=true," +
		"monitoring.alerts.enabled=true,monitoring.dashboard.enabled=true"
	standby  = "standby.source=main:7651,users.open=true"
	promoted = standby + ",standby.promote=true"
)

// helm runs a command on the chart. It returns the standard output, or the standard error in the error.
func helm(t *testing.T, values string, args ...string) (string, error) {
	t.Helper()
	testsize.NeedPrograms(t, "helm")
	var stdout, stderr bytes.Buffer
	c := exec.Command("helm", append(args, chart, "--set", "image.repository=leasemq,"+values)...)
	c.Env = append(c.Environ(), "KUBECACHEDIR="+t.TempDir(), "GOGC=off") // the collector takes a third of Helm's short run
	c.Stdout, c.Stderr = &stdout, &stderr
	if err := c.Run(); err != nil {
		return "", fmt.Errorf("%w: %s%s", err, &stdout, &stderr)
	}
	return stdout.String(), nil
}

// objects holds Kubernetes objects by "KIND NAME".
type objects map[string]any

func parseObjects(t *testing.T, text string) objects {
	t.Helper()
	all := objects{}
	for document := range strings.SplitSeq("\n"+text, "\n---\n") {
		var object any
		if err := yaml.Unmarshal([]byte(document), &object); err != nil {
			t.Fatal(err)
		}
		if object != nil {
			all[fmt.Sprint(field(object, "kind"), " ", field(object, "metadata.name"))] = object
		}
	}
	return all
}

// render returns the objects of a release in an empty namespace.
func render(t *testing.T, release, values string) objects {
	t.Helper()
	text, err := objects{}.template(t, release, values)
	if err != nil {
		t.Fatal(err)
	}
	return parseObjects(t, text)
}

// field returns the value at a path such as "spec.ports", or nil. A list stands for its first element.
func field(v any, path string) any {
	for key := range strings.SplitSeq(path, ".") {
		if list, ok := v.([]any); ok && len(list) > 0 {
			v = list[0]
		}
		fields, _ := v.(map[string]any)
		v = fields[key]
	}
	return v
}

func brokerVariables(set any) map[string]string {
	variables := map[string]string{}
	for _, v := range field(set, "spec.template.spec.containers.env").([]any) {
		if name := field(v, "name").(string); strings.HasPrefix(name, "LEASEMQ_") {
			variables[name] = strings.ReplaceAll(fmt.Sprint(field(v, "value"), field(v, "valueFrom")), "$(NAMESPACE)", "shop")
		}
	}
	return variables
}

func TestChartPassesLint(t *testing.T) {
	t.Parallel()
	for _, values := range []string{"nodes=1", everything, standby, promoted} {
		if _, err := helm(t, values, "lint", "--strict"); err != nil {
			t.Errorf("%s: %v", values, err)
		}
	}
}

func TestChartHasTheVersionOfTheRelease(t *testing.T) {
	t.Parallel()
	for _, key := range []string{"version", "appVersion"} {
		if line := key + ": " + leasemq.Version(); !strings.Contains(read(t, chart+"/Chart.yaml"), "\n"+line+"\n") {
			t.Errorf("Chart.yaml lacks the line %q", line)
		}
	}
	if image := "/leasemq:" + leasemq.Version(); !strings.Contains(read(t, "docs/kubernetes.md"), image+"\n") {
		t.Errorf("docs/kubernetes.md does not name the image %s", image)
	}
}

// Workers take a refusal as proof that a single broker is down. A DNS cache hides a headless Service's new pod from
// them.
func TestTheServiceOfASingleBrokerRefusesOnlyWhileItIsDown(t *testing.T) {
	t.Parallel()
	service := parseObjects(t, read(t, "deploy/kubernetes.yaml"))["Service leasemq"]
	if field(service, "spec.clusterIP") != nil || field(service, "spec.publishNotReadyAddresses") != true {
		t.Errorf("the Service is %v", service)
	}
}

func TestManifestsAgreeWithTheChart(t *testing.T) {
	t.Parallel()
	const pod, container = "spec.template.spec.", "spec.template.spec.containers."
	compared := map[string][]string{
		"Service":             {"spec.clusterIP", "spec.ports", "spec.publishNotReadyAddresses"},
		"PodDisruptionBudget": {"spec.maxUnavailable"},
		"NetworkPolicy":       {"spec.policyTypes", "spec.ingress.from"},
		"StatefulSet": {
			"spec.replicas", "spec.volumeClaimTemplates.metadata", "spec.volumeClaimTemplates.spec",
			pod + "terminationGracePeriodSeconds", pod + "automountServiceAccountToken", pod + "enableServiceLinks",
			pod + "securityContext", pod + "affinity.podAntiAffinity.requiredDuringSchedulingIgnoredDuringExecution.topologyKey",
			container + "ports", container + "resources", container + "securityContext", container + "volumeMounts.mountPath",
			container + "livenessProbe", container + "readinessProbe",
		},
	}
	// These remove the defaults that only the chart spells out.
	defaults := strings.NewReplacer(" scheme:HTTP]", "]", "<nil>", "false")
	for _, c := range []struct{ file, deletedLines, values string }{
		{"kubernetes.yaml", "choose", "nodes=1"},
		{"kubernetes.yaml", "choose|login", "users.open=true"},
		{"kubernetes-cluster.yaml", "choose", "nodes=3"},
		{"kubernetes-cluster.yaml", "choose|login", "nodes=3,users.open=true"},
	} {
		file, text := c.file, read(t, "deploy/"+c.file)
		if label, _ := field(parseObjects(t, text)["StatefulSet leasemq"], "metadata.labels.leasemq/refused").(string); !strings.Contains(label, " ") {
			t.Errorf("Kubernetes would accept %s before the operator has chosen", file)
		}
		text = regexp.MustCompile(`(?m)^.*# (`+c.deletedLines+`)\n`).ReplaceAllString(text, "")
		rendered, plain := render(t, "leasemq", c.values), parseObjects(t, text)
		for name, object := range plain {
			paths := compared[strings.Fields(name)[0]]
			if paths == nil || rendered[name] == nil {
				t.Errorf("%s: %s has no counterpart in the chart", file, name)
			}
			for _, path := range paths {
				got, want := fmt.Sprint(field(object, path)), fmt.Sprint(field(rendered[name], path))
				if defaults.Replace(got) != defaults.Replace(want) {
					t.Errorf("%s: %s has %s = %s, but the chart has %s", file, name, path, got, want)
				}
			}
		}
		got, want := brokerVariables(plain["StatefulSet leasemq"]), brokerVariables(rendered["StatefulSet leasemq"])
		if !maps.Equal(got, want) {
			t.Errorf("%s sets %v, but the chart sets %v", file, got, want)
		}
	}
}

func TestTwoReleasesShareNoNameAndNoPod(t *testing.T) {
	t.Parallel()
	a, b := render(t, "a", everything), render(t, "b", everything)
	for name, object := range a {
		if b[name] != nil {
			t.Errorf("both releases have %s", name)
		}
		for _, path := range []string{"metadata.labels", "spec.selector.matchLabels", "spec.podSelector.matchLabels"} {
			if labels, ok := field(object, path).(map[string]any); ok && labels["app.kubernetes.io/instance"] != "a" {
				t.Errorf("%s: %s is %v", name, path, labels)
			}
		}
	}
}

// A link would break a copy of the chart's folder, and Flux drops links.
func TestChartHasCopiesInsteadOfLinks(t *testing.T) {
	t.Parallel()
	for _, file := range []string{"prometheus/alerts.yml", "prometheus/gateway-alerts.yml", "prometheus/standby-alerts.yml", "grafana/leasemq.json"} {
		if read(t, "deploy/"+file) != read(t, chart+"/files/"+filepath.Base(file)) {
			t.Errorf("the chart's copy is out of date: cp deploy/%s %s/files", file, chart)
		}
	}
	if err := filepath.WalkDir(chart, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.Type()&fs.ModeSymlink != 0 {
			t.Errorf("%s is a link", path)
		}
		return err
	}); err != nil {
		t.Fatal(err)
	}
}

func TestChartUsesTheShippedAlertsAndDashboard(t *testing.T) {
	t.Parallel()
	for values, files := range map[string][]string{
		everything: {"alerts.yml", "gateway-alerts.yml"},
		standby + ",monitoring.alerts.enabled=true": {"standby-alerts.yml"},
	} {
		var want []any
		for _, file := range files {
			var rules struct{ Groups []any }
			if err := yaml.Unmarshal([]byte(read(t, "deploy/prometheus/"+file)), &rules); err != nil {
				t.Fatal(err)
			}
			want = append(want, rules.Groups...)
		}
		if got := field(render(t, "leasemq", values)["PrometheusRule leasemq"], "spec.groups"); !reflect.DeepEqual(got, want) {
			t.Errorf("the rules differ from %v", files)
		}
	}
	all := render(t, "leasemq", everything)
	if field(all["ConfigMap leasemq-dashboard"], "data").(map[string]any)["leasemq.json"] != read(t, "deploy/grafana/leasemq.json") {
		t.Error("the dashboard differs")
	}
	var jobs []string
	for _, endpoint := range field(all["PodMonitor leasemq"], "spec.podMetricsEndpoints").([]any) {
		jobs = append(jobs, field(endpoint, "relabelings.replacement").(string))
	}
	for _, job := range regexp.MustCompile(`job_name: (\S+)`).FindAllStringSubmatch(read(t, "deploy/prometheus/prometheus.yml"), -1) {
		if !slices.Contains(jobs, job[1]) {
			t.Errorf("the monitor lacks the job %s", job[1])
		}
	}
}

func TestValuesReachTheBroker(t *testing.T) {
	t.Parallel()
	for values, want := range map[string][2]string{
		"nodes=3,clusterDomain=example.test": {"LEASEMQ_CLUSTER", "leasemq-2.leasemq-peers.shop.svc.example.test:7660"},
		standby + ",standby.serverName=mq":   {"LEASEMQ_SERVER_NAME", "mq"},
		"persistence.size=1Gi":               {"LEASEMQ_RETENTION_SIZE", "800MB"},
		"persistence.size=2Ti":               {"LEASEMQ_RETENTION_SIZE", "1600GB"},
	} {
		if got := brokerVariables(render(t, "leasemq", values)["StatefulSet leasemq"])[want[0]]; !strings.Contains(got, want[1]) {
			t.Errorf("%s: %s is %q", values, want[0], got)
		}
	}
	all := render(t, "leasemq", "settings.retention-size=1GB,settings.shard=a,settings.limit.sessions=2000000")
	if variable, isSet := brokerVariables(all["StatefulSet leasemq"])["LEASEMQ_RETENTION_SIZE"]; isSet {
		t.Errorf("the variable %s overrides the setting", variable)
	}
	if file := fmt.Sprint(field(all["StatefulSet leasemq"], "spec.template.metadata.annotations.leasemq/settings")); !strings.Contains(file, "sessions: 2000000") || !strings.Contains(file, "shard: a") {
		t.Errorf("the configuration is %s", file)
	}
}

// The chart's notes say that the standby is promoted, so no way of setting the value may skip the Job.
func TestAnInstallAlsoPromotes(t *testing.T) {
	t.Parallel()
	job := render(t, "leasemq", promoted)["Job leasemq-promote"]
	if hooks := field(job, "metadata.annotations").(map[string]any)["helm.sh/hook"]; hooks != "post-install,post-upgrade" {
		t.Errorf("the Job runs at %v", hooks)
	}
}

func TestChartRefusesValuesThatCannotWork(t *testing.T) {
	t.Parallel()
	for values, says := range map[string]string{
		"image.repository=":                          "name the image",
		"nodes=2":                                    "nodes",
		"replicas=3":                                 "replicas",
		"settings.data=/tmp":                         "decided by the chart",
		"nodes=3,standby.source=main:1":              "a standby is one pod",
		"extraEnv[0].name=LEASEMQ_CLUSTER":           "decided by the chart",
		"nodes=3,settings.fsync=interval":            "remove settings.fsync",
		"users.open=true,users.existingSecret=admin": "no first user",
		"standby.source=main:1":                      "inherits the users",
		"api.enabled=true,users.open=true":           "need a user",
		"gateway.enabled=true":                       "access keys",
	} {
		if _, err := (objects{}).template(t, "leasemq", values); err == nil || !strings.Contains(err.Error(), says) {
			t.Errorf("%s: %v", values, err)
		}
	}
}

func TestOnlyAnOpenBrokerHasNoLogin(t *testing.T) {
	t.Parallel()
	for values, hasLogin := range map[string]bool{"nodes=1": true, "users.open=true": false} {
		all := render(t, "leasemq", values)
		variables := brokerVariables(all["StatefulSet leasemq"])
		for what, isThere := range map[string]bool{
			"the first user":    variables["LEASEMQ_FIRST_USER"] != "",
			"the metrics token": variables["LEASEMQ_METRICS_TOKEN_FILE"] != "",
			"the password":      field(all["Secret leasemq-login"], "data.password") != nil,
			"the test's login":  strings.Contains(fmt.Sprint(all["Pod leasemq-test"]), "leasemq-login"),
			"the Job's login":   strings.Contains(fmt.Sprint(all["Job leasemq-definitions"]), "leasemq-login"),
		} {
			if isThere != hasLogin {
				t.Errorf("%s: %s is there: %v", values, what, isThere)
			}
		}
	}
}

func TestARenderWithoutTheClusterInventsNoSecret(t *testing.T) {
	t.Parallel()
	for values, needed := range map[string]string{
		"nodes=1":                    "users.existingSecret",
		"users.existingSecret=admin": "monitoring.existingSecret",
		"users.open=true,nodes=3":    "cluster.existingSecret",
	} {
		if _, err := helm(t, values, "template"); !strings.Contains(fmt.Sprint(err), needed) {
			t.Errorf("%s: %v", values, err)
		}
	}
	// A plain dry run renders in the same way, but its release may keep the generated Secrets.
	if _, err := helm(t, "nodes=1", "template"); !strings.Contains(fmt.Sprint(err), "--dry-run=server") {
		t.Errorf("a dry run: %v", err)
	}
}

// kubectl applies hooks as ordinary objects, and does not run a Job again.
func TestTwoRendersDifferOnlyInTheirJobs(t *testing.T) {
	t.Parallel()
	const values = everything + ",monitoring.existingSecret=token,cluster.existingSecret=secret"
	var renders [2]objects
	for i := range renders {
		text, err := helm(t, values, "template", "leasemq")
		if err != nil {
			t.Fatal(err)
		}
		renders[i] = parseObjects(t, text)
	}
	var differing []string
	for name, object := range renders[0] {
		if kind := strings.Fields(name)[0]; kind == "Job" || kind == "Pod" || !reflect.DeepEqual(object, renders[1][name]) {
			differing = append(differing, name)
		}
	}
	slices.Sort(differing)
	if len(differing) != 2 {
		t.Fatalf("the Jobs, pods and differing objects are %v", differing)
	}
	for i, prefix := range []string{"Job leasemq-apply-", "Job leasemq-check-"} {
		if !strings.HasPrefix(differing[i], prefix) || renders[1][differing[i]] != nil {
			t.Errorf("%s is not a new Job whose name begins with %q", differing[i], prefix)
		}
	}
}

func TestEveryRevisionHasTheHooksOfARollback(t *testing.T) {
	t.Parallel()
	for values, hooks := range map[string]string{
		"nodes=3": "post-rollback",
		"nodes=3,definitions.topics.orders.queues=4": "post-install,post-upgrade,post-rollback",
	} {
		all := render(t, "leasemq", values)
		for name, want := range map[string]string{"Job leasemq-rollback": "pre-rollback", "Job leasemq-definitions": hooks, "ConfigMap leasemq-applied": hooks} {
			if annotations, _ := field(all[name], "metadata.annotations").(map[string]any); annotations["helm.sh/hook"] != want {
				t.Errorf("%s: %s has the annotations %v", values, name, annotations)
			}
		}
		if args := fmt.Sprint(field(all["Job leasemq-rollback"], "spec.template.spec.containers.args")); !strings.Contains(args, "--to=3") {
			t.Errorf("%s: the check has the arguments %s", values, args)
		}
	}
}

func TestAPodHasOnlyTheSettingsOfItsOwnTemplate(t *testing.T) {
	t.Parallel()
	set := render(t, "leasemq", "nodes=3,settings.retention=7d")["StatefulSet leasemq"]
	if volumes := fmt.Sprint(field(set, "spec.template.spec.volumes")); strings.Contains(volumes, "configMap") {
		t.Errorf("the pods share a ConfigMap: %s", volumes)
	}
	// Kubernetes adds a partition of 0 unless the type is stated alone.
	if strategy := fmt.Sprint(field(set, "spec.updateStrategy")); strategy != "map[type:RollingUpdate]" {
		t.Errorf("with the strategy %s, every lost pod gets the new template", strategy)
	}
	plain := parseObjects(t, read(t, "deploy/kubernetes-cluster.yaml"))["StatefulSet leasemq"]
	if field(plain, "spec.updateStrategy.rollingUpdate.partition") != field(plain, "spec.replicas") {
		t.Errorf("with the strategy %v, a lost pod gets the new template", field(plain, "spec.updateStrategy"))
	}
}

func TestAStoppedReleaseRunsNoPod(t *testing.T) {
	t.Parallel()
	all := render(t, "leasemq", "nodes=3,stopped=true,definitions.topics.orders.queues=4")
	if replicas := field(all["StatefulSet leasemq"], "spec.replicas"); replicas != uint64(0) || all["Job leasemq-definitions"] != nil {
		t.Errorf("there are %v replicas, and the Job %v", replicas, all["Job leasemq-definitions"])
	}
}

func TestASecretNeedsNoCA(t *testing.T) {
	t.Parallel()
	secret := map[string]any{"apiVersion": "v1", "kind": "Secret", "data": map[string]any{"tls.crt": "eA=="}}
	text, err := objects{"Secret tls": secret}.template(t, "leasemq", everything)
	if err != nil || strings.Contains(text, "ca.crt") {
		t.Errorf("the release names ca.crt, or fails: %v", err)
	}
}
