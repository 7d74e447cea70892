//go:build unix

package main

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/internal/testing/testsize"
)

// typist runs commands one after the other, as a person does who types them. leasemq is this program.
type typist struct {
	t   *testing.T
	in  io.Writer
	out *bufio.Reader
}

func startTypist(t *testing.T, dir string, env ...string) *typist {
	t.Helper()
	testsize.NeedPrograms(t, "sh")
	program, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	bin := t.TempDir()
	if err := os.Symlink(program, filepath.Join(bin, "leasemq")); err != nil {
		t.Fatal(err)
	}
	c := exec.Command("sh")
	c.Dir, c.Env = dir, append(append(os.Environ(), "PATH="+bin+":"+os.Getenv("PATH")), env...)
	in, err := c.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	c.Stdout, c.Stderr = w, w
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	w.Close()
	t.Cleanup(func() {
		in.Close()
		if err := c.Wait(); err != nil {
			t.Error(err)
		}
		r.Close()
	})
	return &typist{t, in, bufio.NewReader(r)}
}

// run returns what a command prints.
func (s *typist) run(command string) string {
	s.t.Helper()
	const end = "the end of a command"
	fmt.Fprintf(s.in, "%s </dev/null\necho %s\n", command, end)
	var shown strings.Builder
	for {
		line, err := s.out.ReadString('\n')
		if err != nil {
			s.t.Fatalf("%s: %v", command, err)
		}
		if line == end+"\n" {
			return shown.String()
		}
		shown.WriteString(line)
	}
}

// runAll runs each line of an example, and fails the test unless all of them succeed.
func (s *typist) runAll(example string) {
	s.t.Helper()
	for line := range strings.Lines(example) {
		if out := s.run("{\n" + line + "echo exit=$?; }"); !strings.HasSuffix(out, "exit=0\n") {
			s.t.Fatalf("%s%s", line, out)
		}
	}
}
