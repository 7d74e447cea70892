package main

import (
	"bufio"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// A demo of which nobody reads on ends its broker and removes its files.
func TestDemoWithoutAReader(t *testing.T) {
	t.Parallel()
	program, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	temp := t.TempDir()
	demo := exec.CommandContext(within(t), program, "demo", "--act", "crash", "--duration", "1h", "--io", "staged")
	demo.Env = append(os.Environ(), "TMPDIR="+temp)
	var says strings.Builder
	demo.Stderr = &says
	out, err := demo.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := demo.Start(); err != nil {
		t.Fatal(err)
	}
	first, err := bufio.NewReader(out).ReadString('\n')
	var broker int
	if _, scanErr := fmt.Sscanf(first, "broker runs as process %d", &broker); err != nil || scanErr != nil {
		t.Fatalf("%v, %v in %q", err, scanErr, first)
	}
	out.Close()
	demo.Wait()
	if code := demo.ProcessState.ExitCode(); code != exitError || !strings.Contains(says.String(), "the output was closed") {
		t.Errorf("exit code %d, %q", code, says.String())
	}
	if left, _ := filepath.Glob(filepath.Join(temp, "*")); len(left) > 0 {
		t.Errorf("left behind: %q", left)
	}
	if err := syscall.Kill(broker, 0); !errors.Is(err, syscall.ESRCH) {
		t.Errorf("its broker runs on as process %d", broker)
		syscall.Kill(broker, syscall.SIGKILL)
	}
}
