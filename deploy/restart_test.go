package deploy

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/internal/testing/testsize"
)

// fakeKubectl imitates a StatefulSet of three pods. An evicted pod gets a new UID, and the readiness in $RESTARTED.
const fakeKubectl = `#!/bin/sh
case $* in
*spec.replicas*) echo 3 ;;
*readyReplicas*) echo "$READY" ;;
create*)
	if [ "$READY" != 3 ]; then echo "Cannot evict pod as it would violate the pod's disruption budget."; exit 1; fi
	cat >>evicted ;;
"get pod "*) if grep -qs "$3" evicted; then echo "new $RESTARTED"; else echo "old True"; fi ;;
esac
`

// fakeSleep returns at once, and ends a script that would wait forever.
const fakeSleep = `#!/bin/sh
echo >>sleeps
[ "$(wc -l <sleeps)" -lt 20 ] || { echo "it waits forever"; exit 9; }
`

func TestKubernetesRestartDoesNotWaitForever(t *testing.T) {
	t.Parallel()
	testsize.NeedPrograms(t, "sh")
	for _, c := range []struct {
		ready, restarted string
		code, evictions  int
		says             string
	}{
		{"3", "True", 0, 3, "all nodes have restarted"},
		{"", "False", 1, 0, "kubectl delete pods --namespace mq"},
		{"2", "True", 1, 0, "gave up after 4 s of waiting for the other nodes to be ready before leasemq-2 restarts"},
		{"3", "False", 1, 1, "gave up after 4 s of waiting for leasemq-2 to be ready"},
	} {
		dir := t.TempDir()
		for name, text := range map[string]string{
			"kubectl": fakeKubectl, "sleep": fakeSleep, "evicted": "", "restart": read(t, "deploy/kubernetes-restart"),
		} {
			if err := os.WriteFile(dir+"/"+name, []byte(text), 0o755); err != nil {
				t.Fatal(err)
			}
		}
		script := exec.Command("sh", "restart", "mq", "4")
		script.Dir = dir
		script.Env = []string{"PATH=" + dir + ":" + os.Getenv("PATH"), "READY=" + c.ready, "RESTARTED=" + c.restarted}
		output, _ := script.CombinedOutput()
		code, evictions := script.ProcessState.ExitCode(), strings.Count(read(t, dir+"/evicted"), "Eviction")
		if code != c.code || evictions != c.evictions || !strings.Contains(string(output), c.says) {
			t.Errorf("%+v: exit code %d after %d evictions:\n%s", c, code, evictions, output)
		}
	}
}
