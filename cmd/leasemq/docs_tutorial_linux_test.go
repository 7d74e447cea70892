package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/internal/testing/testsize"
)

var (
	tutorialStep  = regexp.MustCompile("(?ms)Save this as `([\\w.]+)`:\n\n```go\n(.*?)^```|^```(sh|console)\n(.*?)^```")
	tutorialJobID = regexp.MustCompile(`[0-9a-f]{8}-[0-9a-f]{16,}`)

	// tutorialChanges frees the tutorial from the network and from the reader's pace. Only the attempt that is killed
	// takes any time.
	tutorialChanges = strings.NewReplacer(
		"go mod tidy", `go mod init reports; go work init . "$clone"`,
		"go test", "go test -vet=off",
		"time.Duration(r.Pages) * time.Second", "time.Duration(r.Pages/60*(2-task.Delivery(ctx).Attempt)) * time.Hour",
		"kill -9", "until grep -q initech worker.log; do sleep 0.02; done; kill -9",
		"kill $broker", "",
	)
)

// tutorialScript turns the steps of a page into a shell script. The commands of console blocks append their output to the
// file "printed", which should then equal shown. All other commands must succeed.
func tutorialScript(page string) (script, shown string) {
	for _, step := range tutorialStep.FindAllStringSubmatch(page, -1) {
		switch file, source, language, commands := step[1], step[2], step[3], step[4]; language {
		case "sh":
			script += commands
		case "console":
			for line := range strings.Lines(commands) {
				if command, ok := strings.CutPrefix(line, "$ "); ok {
					command = tutorialJobID.ReplaceAllLiteralString(command, "$(grep -oE '"+tutorialJobID.String()+"' printed)")
					script += "{ " + command + "} >>printed 2>&1 || true\n"
				} else {
					shown += line
				}
			}
		default:
			script += fmt.Sprintf("cat >%s <<'EOF'\n%sEOF\n", file, source)
		}
	}
	return script, shown
}

// The test has its own broker, so it begins with the page's second section.
func TestGoTutorialPrintsWhatItShows(t *testing.T) {
	t.Parallel()
	testsize.NeedPrograms(t, "bash", "cat", "grep", "rm", "sleep", "touch")
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	clone, err := filepath.Abs("../..")
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	if err := os.Symlink(self, filepath.Join(dir, "leasemq")); err != nil {
		t.Fatal(err)
	}
	_, page, _ := strings.Cut(read(t, "../../docs/tutorial-go.md"), "\n## 2. ")
	script, shown := tutorialScript(tutorialChanges.Replace(page))

	// The shell would report the killed worker in the middle of the output.
	script = strings.Replace(script, "kill -9", "disown $worker; kill -9", 1)
	ctx, cancel := context.WithTimeout(t.Context(), 5*patience) // the script may have to compile the client
	defer cancel()
	shell := exec.CommandContext(ctx, "bash", "-ec", "PATH=$PWD:$PATH; exec >shell.log 2>&1\n"+script)
	shell.Dir, shell.SysProcAttr = dir, &syscall.SysProcAttr{Setpgid: true}
	shell.Env = append(os.Environ(), "clone="+clone, addrEnv+"="+startBroker(t, testdir.New(t), "").Addr)
	// The script makes a workspace, in which Go refuses a user's -mod=mod.
	shell.Env = append(shell.Env, "GOWORK="+dir+"/go.work", "GOFLAGS="+os.Getenv("GOFLAGS")+" -mod=readonly")
	if err := shell.Start(); err != nil {
		t.Fatal(err)
	}
	if err := shell.Wait(); err != nil {
		syscall.Kill(-shell.Process.Pid, syscall.SIGKILL) // the programs in the background
		t.Errorf("%v\n%s", err, read(t, dir+"/shell.log"))
	}
	printed := read(t, dir+"/printed")
	normalize := func(text string) string { // in a file, a job's result does not end with a newline
		return strings.ReplaceAll(tutorialJobID.ReplaceAllString(text, "ID"), "\n", "")
	}
	if normalize(printed) != normalize(shown) {
		t.Errorf("the page shows:\n%s\nbut its commands print:\n%s", shown, printed)
	}

	menu := read(t, "../../internal/web/console/page/console.js")
	for _, named := range regexp.MustCompile(`\*\*(.+?)\*\*`).FindAllStringSubmatch(page, -1) {
		if !strings.Contains(menu, fmt.Sprintf("name: %q", named[1])) {
			t.Errorf("the console has no page %q", named[1])
		}
	}
}
