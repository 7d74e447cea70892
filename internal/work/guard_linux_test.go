package work

import (
	"bufio"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/leasemq/internal/testing/testsize"
)

func TestAwaitExitOutlastsTheLocksOfAKilledGroup(t *testing.T) {
	testsize.NeedPrograms(t, "sleep")
	cmd := exec.Command("sleep", "600")
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer cmd.Wait()
	if hasExited(cmd.Process.Pid) {
		t.Error("a live process counts as exited")
	}
	go cmd.Process.Kill()
	awaitExit([]int{cmd.Process.Pid}, time.Hour)
	if files, _ := os.ReadDir(fmt.Sprintf("/proc/%d/fd", cmd.Process.Pid)); len(files) > 0 {
		t.Errorf("the process still has %d open files", len(files))
	}
}

// A worker can be killed after it has started a child, and before it has told the guard.
func TestGuardKillsAGroupThatWasNeverAdded(t *testing.T) {
	testsize.NeedPrograms(t, "sh", "cat")
	start := func(guardPid int) (io.Writer, *bufio.Reader) {
		cmd := exec.Command("sh", "-c", "exec 3<&0; cat <&3 & wait")
		cmd.Env = append(os.Environ(), guardEnv(guardPid))
		cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
		input, _ := cmd.StdinPipe()
		output, _ := cmd.StdoutPipe()
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { input.Close(); cmd.Wait() })
		output.(*os.File).SetReadDeadline(time.Now().Add(time.Minute))
		return input, bufio.NewReader(output)
	}
	echoes := func(input io.Writer, output *bufio.Reader) bool {
		io.WriteString(input, "hello\n")
		line, _ := output.ReadString('\n')
		return line == "hello\n"
	}
	ourInput, ours := start(os.Getpid())
	otherInput, others := start(os.Getpid() * 10)
	if !echoes(ourInput, ours) {
		t.Fatal("the grandchild did not start")
	}

	RunGuard(strings.NewReader(""), io.Discard)
	if _, err := ours.ReadByte(); err != io.EOF {
		t.Errorf("the grandchild still holds its output: %v", err)
	}
	if !echoes(otherInput, others) {
		t.Error("the child of another worker was killed")
	}
}

// recordingGuard starts and closes a guard that runs a shell command, and returns what the command has printed.
func recordingGuard(t *testing.T, command string) string {
	t.Helper()
	testsize.NeedPrograms(t, "sh")
	file := filepath.Join(t.TempDir(), "output")
	g, err := startGuard([]string{"sh", "-c", command + ` >"$0"`, file}, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	g.close()
	output, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return string(output)
}

// If a job runs "leasemq work", the outer guard must not kill the inner one, which has its own groups to kill.
func TestGuardDoesNotInheritTheMarkOfAnOuterGuard(t *testing.T) {
	name, value, _ := strings.Cut(guardEnv(os.Getpid()), "=")
	t.Setenv(name, value)
	if strings.Contains(recordingGuard(t, "env"), name+"=") {
		t.Errorf("the guard has %s in its environment", name)
	}
}

func TestProcessThatLeftItsGroupSurvivesGracefulShutdown(t *testing.T) {
	testsize.NeedPrograms(t, "cat")
	cmd := exec.Command("cat")
	cmd.Env = append(os.Environ(), guardEnv(os.Getpid()))
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	input, _ := cmd.StdinPipe()
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	RunGuard(strings.NewReader(recordingGuard(t, "cat")), io.Discard)
	input.Close()
	if err := cmd.Wait(); err != nil {
		t.Errorf("the process did not survive: %v", err)
	}
}
