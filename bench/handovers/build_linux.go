package main

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// workerPackage is compiled against each version's client.
const workerPackage = "bench/handovers/worker"

// version is a build of leasemq.
type version struct {
	Name string
	Dir  string // has the programs leasemq and worker, and the directory python
}

// build builds a commit of the repository at root into dir. An empty commit means the checkout.
func build(ctx context.Context, root, commit, python, dir string) (version, error) {
	v, source := version{Name: "the checkout", Dir: dir}, root
	if commit != "" {
		v.Name, source = commit, filepath.Join(dir, "source")
		defer os.RemoveAll(source)
		const script = `mkdir -p "$3" && git -C "$1" archive "$2" | tar -x -C "$3" &&
			rm -rf "$3/$4" && mkdir -p "$3/$4" && cp "$1/$4"/* "$3/$4"`
		if _, err := output(ctx, "sh", "-c", script, "sh", root, commit, source, workerPackage); err != nil {
			return v, err
		}
	}
	_, err := output(ctx, "go", "build", "-C", source, "-trimpath", "-buildvcs=false", "-ldflags=-w", "-o", dir+"/",
		"./cmd/leasemq", "./"+workerPackage)
	if err != nil {
		return v, err
	}
	for _, from := range []string{"python/src", workerPackage} {
		if err := os.CopyFS(filepath.Join(dir, "python"), os.DirFS(filepath.Join(source, from))); err != nil {
			return v, err
		}
	}
	// Otherwise each worker might compile the package again.
	_, err = output(ctx, python, "-m", "compileall", "-q", filepath.Join(dir, "python"))
	return v, err
}

// output runs a program, and returns its standard output without the final newline.
func output(ctx context.Context, args ...string) (string, error) {
	c := exec.CommandContext(ctx, args[0], args[1:]...)
	var stderr bytes.Buffer
	c.Stderr = &stderr
	out, err := c.Output()
	if err != nil {
		return "", fmt.Errorf("%s: %w: %s", strings.Join(args, " "), err, bytes.TrimSpace(stderr.Bytes()))
	}
	return strings.TrimSpace(string(out)), nil
}
