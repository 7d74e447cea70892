// Package versions builds any commit of leasemq together with a test program of the checkout, so that the program uses
// the client of that commit.
package versions

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// PreviousRelease is the commit of the last release.
const PreviousRelease = "26970368"

// fromCheckout lists the packages that a test program may import although the commit lacks them.
var fromCheckout = []string{"internal/bench/events", "internal/bench/meter"}

// Version is a build of leasemq.
type Version struct {
	Name string
	Dir  string // has the programs, and the directory python with the Python package and the test program's files
}

// Builder builds versions.
type Builder struct {
	Root   string // of the repository
	Python string // the interpreter
}

// NewBuilder finds the repository and Python.
func NewBuilder(ctx context.Context) (b Builder, err error) {
	if b.Root, err = Output(ctx, "go", "list", "-m", "-f", "{{.Dir}}", "github.com/leasemq/leasemq"); err != nil {
		return b, fmt.Errorf("run the command in the repository of leasemq: %w", err)
	}
	// python3 may be a version manager's script, which is slow to start.
	b.Python, err = Output(ctx, "python3", "-c", "import sys; print(sys.executable)")
	return b, err
}

// Build builds leasemq and the further packages of a commit into dir. An empty commit means the checkout. The package
// testProgram, such as "bench/handovers/worker", always comes from the checkout.
func (b Builder) Build(ctx context.Context, commit, dir, testProgram string, further ...string) (Version, error) {
	v, source := Version{Name: "the checkout", Dir: dir}, b.Root
	if commit != "" {
		v.Name, source = commit, filepath.Join(dir, "source")
		defer os.RemoveAll(source)
		const script = `root=$1 source=$3; mkdir -p "$source"; git -C "$root" archive "$2" | tar -x -C "$source"; shift 3
			for p; do rm -rf "$source/$p"; mkdir -p "$source/$p"; cp "$root/$p"/*.* "$source/$p"; done`
		unpack := []string{"sh", "-ec", script, "sh", b.Root, commit, source, testProgram}
		if _, err := Output(ctx, append(unpack, fromCheckout...)...); err != nil {
			return v, err
		}
	}
	build := []string{"go", "build", "-C", source, "-trimpath", "-buildvcs=false", "-ldflags=-w", "-o", dir + "/",
		"./cmd/leasemq", "./" + testProgram}
	if _, err := Output(ctx, append(build, further...)...); err != nil {
		return v, err
	}
	for _, from := range []string{"python/src", testProgram} {
		if err := os.CopyFS(filepath.Join(dir, "python"), os.DirFS(filepath.Join(source, from))); err != nil {
			return v, err
		}
	}
	// Otherwise each worker might compile the package again.
	_, err := Output(ctx, b.Python, "-m", "compileall", "-q", filepath.Join(dir, "python"))
	return v, err
}

// Output runs a program, and returns its standard output without the final newline.
func Output(ctx context.Context, args ...string) (string, error) {
	c := exec.CommandContext(ctx, args[0], args[1:]...)
	var stderr bytes.Buffer
	c.Stderr = &stderr
	out, err := c.Output()
	if err != nil {
		return "", fmt.Errorf("%s: %w: %s", strings.Join(args, " "), err, bytes.TrimSpace(stderr.Bytes()))
	}
	return strings.TrimSpace(string(out)), nil
}
