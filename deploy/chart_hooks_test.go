package deploy

import (
	"fmt"
	"reflect"
	"strings"
	"testing"
)

var generatedSecrets = map[string]string{
	"Secret leasemq-login": "password", "Secret leasemq-metrics": "token", "Secret leasemq-cluster": "secret",
}

func annotation(object any, name string) any {
	annotations, _ := field(object, "metadata.annotations").(map[string]any)
	return annotations[name]
}

// upgrade returns the objects of the release's next revision.
func (all objects) upgrade(t *testing.T, values string) objects {
	t.Helper()
	text, err := all.template(t, "leasemq", values)
	if err != nil {
		t.Fatal(err)
	}
	return parseObjects(t, text)
}

// A rollback restores every object of its target that is not a hook.
func TestGeneratedSecretsBelongToNoRevision(t *testing.T) {
	t.Parallel()
	first := installed(t, "nodes=3")
	second := first.upgrade(t, "nodes=3")
	for name, key := range generatedSecrets {
		if annotation(first[name], "helm.sh/hook") != "pre-install,pre-upgrade" || field(first[name], "data."+key) == nil {
			t.Errorf("the install has %v", first[name])
		}
		if second[name] != nil {
			t.Errorf("the upgrade has %v", second[name])
		}
	}
	grown := installed(t, "nodes=1").upgrade(t, "nodes=3")
	for name := range generatedSecrets {
		if isCreated := grown[name] != nil; isCreated != (name == "Secret leasemq-cluster") {
			t.Errorf("growth creates %s: %v", name, isCreated)
		}
	}
}

func TestAnExistingSecretMustHaveItsKey(t *testing.T) {
	t.Parallel()
	all := objects{}
	all.add("Secret", "leasemq-login", nil)
	if _, err := all.template(t, "leasemq", "nodes=1"); !strings.Contains(fmt.Sprint(err), `has no key "password"`) {
		t.Errorf("got %v", err)
	}
}

// Helm deletes an object that the next revision lacks, unless the object in the cluster says otherwise.
func TestAnUpgradeFromThePreviousChartDeletesNoSecret(t *testing.T) {
	t.Parallel()
	all := installed(t, "users.existingSecret=admin")
	delete(field(all["ConfigMap leasemq-nodes"], "data").(map[string]any), "volumes")
	_, err := all.template(t, "leasemq", "users.existingSecret=admin")
	if !strings.Contains(fmt.Sprint(err), "leasemq-metrics helm.sh/resource-policy=keep") {
		t.Errorf("with a Secret that the operator has replaced: %v", err)
	}
	field(all["Secret leasemq-metrics"], "metadata.annotations").(map[string]any)["helm.sh/resource-policy"] = "keep"
	if secret := all.upgrade(t, "users.existingSecret=admin")["Secret leasemq-metrics"]; secret != nil {
		t.Errorf("the upgrade has %v", secret)
	}
}

func TestTheHookOfARollbackLearnsThatItWouldStartAStoppedRelease(t *testing.T) {
	t.Parallel()
	running, stopped := render(t, "leasemq", "nodes=3"), render(t, "leasemq", "nodes=3,stopped=true")
	for name, c := range map[string]struct {
		current, target objects
		from            string
	}{
		"stopped to running": {stopped, running, "stopped"},
		"stopped to stopped": {stopped, stopped, "3"},
		"running to stopped": {running, stopped, "3"},
		"running to running": {running, running, "3"},
	} {
		key := field(c.target["Job leasemq-rollback"], "spec.template.spec.containers.env.valueFrom.configMapKeyRef.key")
		if from := field(c.current["ConfigMap leasemq-nodes"], fmt.Sprint("data.", key)); from != c.from {
			t.Errorf("%s: the hook gets --from=%v", name, from)
		}
	}
}

func TestSettingsAreCheckedBeforeTheyReachAPod(t *testing.T) {
	t.Parallel()
	all := render(t, "leasemq", everything+",extraEnv[0].name=LEASEMQ_SHARD,extraEnv[0].value=a")
	job, set := all["Job leasemq-check"], all["StatefulSet leasemq"]
	if hooks := annotation(job, "helm.sh/hook"); hooks != "pre-upgrade,pre-rollback" {
		t.Fatalf("the check runs at %v", hooks)
	}
	for _, path := range []string{"metadata.annotations.leasemq/settings", "spec.containers.image", "spec.containers.env"} {
		path = "spec.template." + path
		if got, want := field(job, path), field(set, path); got == nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s: the check has %v, and the broker %v", path, got, want)
		}
	}
	job = render(t, "leasemq", everything+",extraEnv[0].name=X,extraEnv[0].valueFrom.secretKeyRef.name=x")["Job leasemq-check"]
	if pod := fmt.Sprint(job); strings.Contains(pod, "secretName") || strings.Contains(pod, "secretKeyRef") {
		t.Errorf("the check waits for a Secret that may not exist yet: %s", pod)
	}
	if render(t, "leasemq", "stopped=true")["Job leasemq-check"] != nil {
		t.Error("a site cannot be stopped unless a new pod can start")
	}
}

func TestEveryCommandRunsUnderAQuotaAndInAMesh(t *testing.T) {
	t.Parallel()
	const values = ",resources.limits.cpu=2,podAnnotations.mesh=on,podAnnotations.sidecar=classic,jobAnnotations.sidecar=native"
	for release, commands := range map[string]int{everything: 4, promoted: 2} {
		all, found := render(t, "leasemq", release+values), 0
		for name, pod := range all {
			if strings.HasPrefix(name, "Job ") {
				pod = field(pod, "spec.template")
			} else if !strings.HasPrefix(name, "Pod ") {
				continue
			}
			found++
			for _, resource := range []string{"requests.cpu", "requests.memory", "limits.cpu", "limits.memory"} {
				if field(pod, "spec.containers.resources."+resource) == nil {
					t.Errorf("%s lacks %s", name, resource)
				}
			}
			if annotation(pod, "mesh") != "on" || annotation(pod, "sidecar") != "native" {
				t.Errorf("%s has the annotations %v", name, field(pod, "metadata.annotations"))
			}
		}
		if found != commands {
			t.Errorf("%d of %d commands were found", found, commands)
		}
		if broker := field(all["StatefulSet leasemq"], "spec.template"); annotation(broker, "sidecar") != "classic" {
			t.Errorf("the broker has the annotations %v", field(broker, "metadata.annotations"))
		}
	}
}

// Kubernetes leaves a reference to an undefined variable as it is, and a malformed GOMEMLIMIT ends every Go program.
func TestTheCheckGetsNoVariableThatRefersToAnother(t *testing.T) {
	t.Parallel()
	const values = "extraEnv[0].name=MIB,extraEnv[0].valueFrom.resourceFieldRef.resource=limits.memory," +
		"extraEnv[1].name=GOMEMLIMIT,extraEnv[1].value=$(MIB)MiB,extraEnv[2].name=EMPTY"
	env := fmt.Sprint(field(render(t, "leasemq", values)["Job leasemq-check"], "spec.template.spec.containers.env"))
	if strings.Contains(env, "GOMEMLIMIT") || !strings.Contains(env, "EMPTY") {
		t.Errorf("the check has %s", env)
	}
}

// Kubernetes refuses a pod with an AppArmor annotation for a container that it lacks.
func TestNoCommandGetsTheAppArmorAnnotationOfTheBroker(t *testing.T) {
	t.Parallel()
	const key = "container.apparmor.security.beta.kubernetes.io/broker"
	all := render(t, "leasemq", everything+",podAnnotations."+strings.ReplaceAll(key, ".", `\.`)+"=runtime/default")
	for name, object := range all {
		if has := strings.Contains(fmt.Sprint(object), key); has != (name == "StatefulSet leasemq") {
			t.Errorf("%s has the annotation: %v", name, has)
		}
	}
}
