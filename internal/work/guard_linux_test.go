package work

import (
	"bufio"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"
)

// A worker can be killed after it has started a child, and before it has told the guard.
func TestGuardKillsAGroupThatWasNeverAdded(t *testing.T) {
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

	RunGuard(strings.NewReader(""))
	if _, err := ours.ReadByte(); err != io.EOF {
		t.Errorf("the grandchild still holds its output: %v", err)
	}
	if !echoes(otherInput, others) {
		t.Error("the child of another worker was killed")
	}
}
