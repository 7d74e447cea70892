package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/internal/testing/testsize"
)

// The README shows the worker first, and then the rest of hello's main function after its Dial.
func TestReadmeExamplesAreThePrograms(t *testing.T) {
	t.Parallel()
	blocks := codeBlocks(read(t, "../../README.md"), "go")
	if len(blocks) != 2 {
		t.Fatalf("README.md has %d Go examples, want 2", len(blocks))
	}
	for path, want := range map[string]string{
		"examples/worker/main.go": "defer stop()\n" + blocks[0],
		"examples/hello/main.go":  "defer c.Close()\n\n" + blocks[1] + "}\n",
	} {
		if !strings.Contains(strings.ReplaceAll(read(t, "../../"+path), "\n\t", "\n"), want) {
			t.Errorf("README.md and %s differ", path)
		}
	}
}

// Every leasemq command in the README exists and knows its flags.
func TestReadmeCommandsExist(t *testing.T) {
	t.Parallel()
	commands := 0
	for _, block := range codeBlocks(read(t, "../../README.md"), "sh") {
		for _, line := range strings.Split(block, "\n") {
			line, _, _ = strings.Cut(line, "#")
			before, line, found := strings.Cut(line, "leasemq ")
			if !found || strings.HasPrefix(before, "python") { // python/tests runs those
				continue
			}
			commands++
			command, rest, err := (&app{}).rootCommand().Find(strings.Fields(line))
			if err == nil {
				err = command.ParseFlags(rest)
			}
			if err == nil {
				err = command.ValidateArgs(command.Flags().Args())
			}
			if err != nil {
				t.Errorf("leasemq %s: %v", line, err)
			}
		}
	}
	if commands < 5 {
		t.Errorf("only %d commands were found in the README", commands)
	}
}

// Whoever copies from the docs dials the port at which a broker listens.
func TestDocsDialTheDefaultPort(t *testing.T) {
	t.Parallel()
	dials := regexp.MustCompile(`"[a-z0-9.]+:(\d{2,5})"`)
	for _, path := range []string{
		"README.md", "client/doc.go", "client/example_test.go", "examples/worker/main.go",
		"examples/producer/main.go", "examples/hello/main.go", "examples/checkout/main.go",
	} {
		found := 0
		for _, match := range dials.FindAllStringSubmatch(read(t, "../../"+path), -1) {
			if found++; match[1] != defaultPort {
				t.Errorf("%s has %s, the port is %s", path, match[0], defaultPort)
			}
		}
		if found == 0 {
			t.Errorf("%s has no address", path)
		}
	}
}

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
	// setupLine matches the commands of the README that build, test or start something, and those that other tests run.
	setupLine = regexp.MustCompile(`(?m)^(go |python|leasemq broker |leasemq bench ).*$`)
	// idOrTime matches the ids and times in a command's output.
	idOrTime = regexp.MustCompile(`[0-9a-f]{16}|\d{4}-\d\d-\d\d \d\d:\d\d:\d\d`)
)

// The shell examples of each page run from top to bottom, and print what the page's text blocks show.
func TestUserGuideShellExamplesRun(t *testing.T) {
	t.Parallel()
	testsize.NeedPrograms(t, "sh")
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
			b := startBroker(t, testdir.New(t), "")
			var stderr strings.Builder
			shell := exec.CommandContext(within(t), "sh", "-exc", "PATH=$PWD:$PATH\n"+script)
			shell.Dir, shell.Env, shell.Stderr = dir, append(os.Environ(), addrEnv+"="+b.Addr), &stderr
			out, err := shell.Output()
			if err != nil || !strings.Contains(string(out), want) {
				t.Fatalf("%v; want %q in the output:\n%s\nstandard error:\n%s", err, want, out, &stderr)
			}
			if path == "README.md" {
				return // TestReadmeProgramsRun and TestReadmeBenchmarkPrintsItsSummary check its text blocks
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
	for _, file := range []string{
		"manual/manual_test.go", "manual/idempotent_linux_test.go", "manual/budget_test.go", "hello/main.go",
		"worker/main.go", "producer/main.go",
	} {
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

// The README's benchmark begins with the sentences that the README shows.
func TestReadmeBenchmarkPrintsItsTable(t *testing.T) {
	t.Parallel()
	withoutNumbers := func(text string) string {
		return regexp.MustCompile(` \d\S*`).ReplaceAllString(strings.Join(strings.Fields(text), " "), " ?")
	}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	text := section(t, read(t, "../../README.md"), "## Run a benchmark")
	args := append(strings.Fields(codeBlocks(text, "sh")[0])[1:], "--messages", "1000", "--dir", t.TempDir())
	bench := exec.CommandContext(within(t), self, args...)
	bench.Stderr = t.Output()
	out, err := bench.Output()
	if shown := codeBlocks(text, "text")[0]; err != nil || !strings.HasPrefix(withoutNumbers(string(out)), withoutNumbers(shown)) {
		t.Errorf("%v; the README shows:\n%s\nbut the benchmark prints:\n%s", err, shown, out)
	}
}

// The README's program hello prints what the README shows, and leaves no message open. The README's worker receives the
// message of its producer, and shuts down gracefully.
func TestReadmeProgramsRun(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t)
	build := exec.Command("go", "build", "-buildvcs=false", "-o", w.dir, "../../examples/hello", "../../examples/producer", "../../examples/worker")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	shown := codeBlocks(section(t, read(t, "../../README.md"), "## Pop, extend and ack"), "text")[0]
	for range 2 { // the second run finds the topic and the group
		var out strings.Builder
		hello := exec.Command("./hello")
		hello.Stdout = &out
		w.startCommand(hello).wantExit(exitOK)
		if out.String() != shown {
			t.Errorf("the README shows:\n%s\nbut hello prints:\n%s", shown, &out)
		}
	}
	backlog, err := w.client.Backlog(within(t), client.BacklogFilter{Topic: "drinks", Group: "baristas"})
	if err != nil || len(backlog) != 1 || backlog[0].Open != 0 {
		t.Fatalf("the backlog after hello is %+v, %v; want no open message", backlog, err)
	}
	w.startCommand(exec.Command("./producer")).wantExit(exitOK)
	worker := w.startCommand(exec.Command("./worker"))
	w.await("the worker logs the job", func() bool { return strings.Contains(worker.stderr(), "attempt 1: two coffees") })
	if err := worker.cmd.Process.Signal(os.Interrupt); err != nil {
		t.Fatal(err)
	}
	worker.wantExit(exitOK)
}

// The commands at the top of docs/architecture.md print the records that the page announces.
func TestArchitectureExampleShowsTheRecords(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		var dump string
		for line := range strings.Lines(codeBlocks(read(t, "../../docs/architecture.md"), "sh")[0]) {
			dump = at(t, b, "", strings.Fields(strings.ReplaceAll(line, "leasemq-data", b.Dir))[1:]...).stdout
		}
		if !regexp.MustCompile(`(?s) MESSAGE .* GRANT .* SETTLE `).MatchString(dump) {
			t.Errorf("the dump lacks MESSAGE, GRANT and SETTLE:\n%s", dump)
		}
	})
}

func TestFsyncHelpGivesTheLossUnderLoad(t *testing.T) {
	t.Parallel()
	const loss = "about the last 100 ms, or 200 ms under heavy load"
	for name, text := range map[string]string{
		"broker --help":   leasemq(t, nil, "broker", "--help").stdout,
		"docs/storage.md": read(t, "../../docs/storage.md"),
	} {
		if !strings.Contains(strings.Join(strings.Fields(text), " "), loss) {
			t.Errorf("%s does not say %q", name, loss)
		}
	}
}
