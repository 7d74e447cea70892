package main

import (
	"os"
	"regexp"
	"strings"
	"testing"
)

func read(t *testing.T, path string) string {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

// codeBlocks are the fenced blocks of a language in a Markdown text.
func codeBlocks(text, language string) []string {
	var blocks []string
	for _, part := range strings.Split(text, "\n```"+language+"\n")[1:] {
		block, _, _ := strings.Cut(part, "\n```")
		blocks = append(blocks, block+"\n")
	}
	return blocks
}

// section is a part of a page, up to the next title of the same level.
func section(t *testing.T, page, title string) string {
	t.Helper()
	_, text, found := strings.Cut(page, "\n"+title+"\n")
	if !found {
		t.Fatalf("there is no section %q", title)
	}
	level, _, _ := strings.Cut(title, " ")
	text, _, _ = strings.Cut(text, "\n"+level+" ")
	return text
}

// The first Go example of the README is from the program that is compiled.
func TestReadmeExampleIsTheProgram(t *testing.T) {
	t.Parallel()
	program := read(t, "../../examples/worker/main.go")
	blocks := codeBlocks(read(t, "../../README.md"), "go")
	if len(blocks) == 0 || !strings.HasSuffix(program, blocks[0]) || !strings.HasPrefix(blocks[0], "func main() {\n") {
		t.Error("README.md and examples/worker/main.go differ")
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

// The help text lists the exit codes. docs/reference/commands.md is generated from it.
func TestExitCodesAreDocumented(t *testing.T) {
	t.Parallel()
	for code, words := range map[string]string{
		"0": "done", "1": "an error; standard error says which", "2": "the command line is wrong",
		"3": "the store failed", "4": "outcome unknown: the connection was lost before the answer came",
	} {
		if !strings.Contains(exitHelp, "\n  "+code+"  "+words) {
			t.Errorf("the help text does not say %q of %s", words, code)
		}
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
