package deploy

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/internal/testing/testsize"
)

// fakeKubectl imitates a StatefulSet of three pods. A pod that the partition has reached gets a new UID, and the
// readiness in $RESTARTED.
const fakeKubectl = `#!/bin/sh
case $* in
*updateStrategy.type*) echo "$STRATEGY" ;;
*spec.replicas*) echo 3 ;;
*readyReplicas*) echo "$READY" ;;
create*dryRun=All*)
	if [ "$READY" != 3 ]; then echo "Cannot evict pod as it would violate the pod's disruption budget."; exit 1; fi ;;
create*) echo "the pod would return with its old template"; exit 1 ;;
patch*) echo "$*" | tr -dc 0-9 >>partitions ;;
"get pod "*) if grep -q "${3#leasemq-}" partitions; then echo "new $RESTARTED"; else echo "old True"; fi ;;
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
		strategy, ready, restarted string
		code                       int
		partitions, says           string
	}{
		{"RollingUpdate", "3", "True", 0, "32103", "all nodes have restarted"},
		{"OnDelete", "3", "True", 1, "", "First apply"},
		{"RollingUpdate", "", "False", 1, "", "kubectl delete pods --namespace mq"},
		{"RollingUpdate", "2", "True", 1, "3", "4 s of waiting for the other nodes to be ready before leasemq-2 restarts"},
		{"RollingUpdate", "3", "False", 1, "32", "gave up after 4 s of waiting for leasemq-2 to be ready"},
	} {
		dir := t.TempDir()
		for name, text := range map[string]string{
			"kubectl": fakeKubectl, "sleep": fakeSleep, "partitions": "", "restart": read(t, "deploy/kubernetes-restart"),
		} {
			if err := os.WriteFile(dir+"/"+name, []byte(text), 0o755); err != nil {
				t.Fatal(err)
			}
		}
		script := exec.Command("sh", "restart", "mq", "4")
		script.Dir = dir
		script.Env = []string{
			"PATH=" + dir + ":" + os.Getenv("PATH"), "STRATEGY=" + c.strategy, "READY=" + c.ready, "RESTARTED=" + c.restarted,
		}
		output, _ := script.CombinedOutput()
		code, partitions := script.ProcessState.ExitCode(), read(t, dir+"/partitions")
		if code != c.code || partitions != c.partitions || !strings.Contains(string(output), c.says) {
			t.Errorf("%+v: exit code %d after the partitions %q:\n%s", c, code, partitions, output)
		}
	}
}
