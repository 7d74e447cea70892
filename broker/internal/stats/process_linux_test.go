package stats

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
)

// memoryGroup makes a control group with a limit on memory, beside that of this process, as a container has one.
func memoryGroup(t *testing.T, limit uint64) (dir string) {
	t.Helper()
	own, err := os.ReadFile("/proc/self/cgroup")
	if err != nil {
		t.Skip(err)
	}
	file := ""
	for line := range strings.Lines(string(own)) {
		fields := strings.SplitN(strings.TrimSpace(line), ":", 3)
		switch {
		case len(fields) < 3:
		case fields[1] == "memory":
			dir, file = filepath.Join("/sys/fs/cgroup/memory", fields[2]), "memory.limit_in_bytes"
		case fields[1] == "" && file == "":
			dir, file = filepath.Join("/sys/fs/cgroup", filepath.Dir(fields[2])), "memory.max"
		}
	}
	dir = filepath.Join(dir, fmt.Sprint("leasemq-test-", os.Getpid()))
	if err := os.Mkdir(dir, 0o755); err != nil {
		t.Skipf("no control group can be made here: %v", err)
	}
	t.Cleanup(func() {
		if err := os.Remove(dir); err != nil {
			t.Error(err)
		}
	})
	if err := os.WriteFile(filepath.Join(dir, file), []byte(strconv.FormatUint(limit, 10)), 0); err != nil {
		t.Skipf("no memory can be limited here: %v", err)
	}
	return dir
}

// In a container the memory of the machine is not ours. This runs in a child, which is put into a control group.
func TestMemoryIsThatOfTheContainer(t *testing.T) {
	const env, limit = "LEASEMQ_TEST_CGROUP", 256 << 20
	if dir := os.Getenv(env); dir != "" {
		if err := os.WriteFile(filepath.Join(dir, "cgroup.procs"), []byte(strconv.Itoa(os.Getpid())), 0); err != nil {
			t.Fatal(err)
		}
		if got := MemoryBytes(); got != limit {
			t.Errorf("%d bytes of memory, not %d", got, limit)
		}
		return
	}
	child := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
	child.Env = append(os.Environ(), env+"="+memoryGroup(t, limit))
	if out, err := child.CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}
