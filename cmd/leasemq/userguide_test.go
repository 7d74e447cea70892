package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// userGuide lists the pages that teach application developers, with text that their shell examples must print.
var userGuide = map[string]string{
	"README.md":           "hello\n",
	"docs/concepts.md":    "two coffees\ntwo coffees\n",
	"docs/workers.md":     "",
	"docs/sending.md":     "cake",
	"docs/failed-jobs.md": "\ntwo coffees\n",
	"docs/ordering.md":    "running reserve\nrunning charge\n",
	"docs/results.md":     "hello",
	"docs/migrating.md":   "billing",
}

var (
	// setupLine matches the commands of the README that build, test or start something, and those that python/tests runs.
	setupLine = regexp.MustCompile(`(?m)^(go |python|leasemq broker ).*$`)
	// idOrTime matches the ids and times in a command's output.
	idOrTime = regexp.MustCompile(`[0-9a-f]{16}|\d{4}-\d\d-\d\d \d\d:\d\d:\d\d`)
)

// The shell examples of each page run from top to bottom, and print what the page's text blocks show.
func TestUserGuideShellExamplesRun(t *testing.T) {
	t.Parallel()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	normalize := func(text string) string {
		return strings.Join(strings.Fields(idOrTime.ReplaceAllString(text, "?")), " ")
	}
	for path, want := range userGuide {
		t.Run(filepath.Base(path), func(t *testing.T) {
			t.Parallel()
			page, dir := read(t, "../../"+path), t.TempDir()
			script := setupLine.ReplaceAllString(strings.Join(codeBlocks(page, "sh"), ""), "")
			if !strings.Contains(script, "leasemq ") {
				t.Fatal("the page has no example")
			}
			if err := os.Symlink(self, filepath.Join(dir, "leasemq")); err != nil {
				t.Fatal(err)
			}
			b := startBroker(t, t.TempDir(), "")
			var stderr strings.Builder
			shell := exec.CommandContext(within(t), "sh", "-exc", "PATH=$PWD:$PATH\n"+script)
			shell.Dir, shell.Env, shell.Stderr = dir, append(os.Environ(), addrEnv+"="+b.Addr), &stderr
			out, err := shell.Output()
			if err != nil || !strings.Contains(string(out), want) {
				t.Fatalf("%v; want %q in the output:\n%s\nstandard error:\n%s", err, want, out, &stderr)
			}
			for _, shown := range codeBlocks(page, "text") {
				if !strings.Contains(normalize(string(out)), normalize(shown)) {
					t.Errorf("the page shows:\n%s\nbut the examples print:\n%s", shown, out)
				}
			}
		})
	}
}

// Each Go example is an excerpt of code that a test runs.
func TestUserGuideGoExamplesAreTested(t *testing.T) {
	t.Parallel()
	unindent := func(code string) string { return "\n" + strings.ReplaceAll(code, "\t", "") }
	var tested string
	for _, file := range []string{"manual/manual_test.go", "worker/main.go", "producer/main.go"} {
		tested += unindent(read(t, "../../examples/"+file))
	}
	examples := 0
	for path := range userGuide {
		for _, block := range codeBlocks(read(t, "../../"+path), "go") {
			if examples++; !strings.Contains(tested, unindent(block)) {
				t.Errorf("%s has an example that is not in examples/manual:\n%s", path, block)
			}
		}
	}
	if examples < 10 {
		t.Errorf("only %d examples were found", examples)
	}
}

// The README's worker receives the message of the README's producer, and shuts down gracefully.
func TestReadmeProgramsRun(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t)
	build := exec.Command("go", "build", "-buildvcs=false", "-o", w.dir, "../../examples/producer", "../../examples/worker")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	w.startCommand(exec.Command("./producer")).wantExit(exitOK)
	worker := w.startCommand(exec.Command("./worker"))
	w.await("the worker logs the job", func() bool { return strings.Contains(worker.stderr(), "attempt 1: two coffees") })
	if err := worker.cmd.Process.Signal(os.Interrupt); err != nil {
		t.Fatal(err)
	}
	worker.wantExit(exitOK)
}
