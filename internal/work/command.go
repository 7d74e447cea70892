package work

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
)

// maxInterpreters limits the check of interpreters that are scripts themselves.
const maxInterpreters = 4

// CheckCommand returns an error if the program does not exist, is not executable, or is a script whose interpreter
// does not exist.
func CheckCommand(name string) error {
	path, err := exec.LookPath(name)
	if err != nil {
		if e, ok := errors.AsType[*exec.Error](err); ok {
			err = e.Err
		}
		if info, missing := os.Stat(name); missing == nil && info.Mode().IsRegular() && !strings.Contains(name, "/") {
			return fmt.Errorf("cannot run %q: %w; to run the file in this directory, write ./%s", name, err, name)
		}
		return fmt.Errorf("cannot run %q: %w", name, err)
	}
	line := "its first line"
	for range maxInterpreters {
		if path, err = findInterpreter(path); err != nil {
			return fmt.Errorf("cannot run %q: %s %w", name, line, err)
		}
		if path == "" {
			break
		}
		line = "the first line of " + path
	}
	return nil
}

// findInterpreter returns the path of the program that runs a script. It returns "" for any other file.
func findInterpreter(script string) (string, error) {
	f, err := os.Open(script)
	if err != nil {
		return "", nil // a program can be executable without being readable
	}
	defer f.Close()
	head, _ := io.ReadAll(io.LimitReader(f, 256))
	line, _, complete := strings.Cut(string(head), "\n")
	line, isScript := strings.CutPrefix(line, "#!")
	if !isScript || !complete {
		return "", nil
	}
	interpreter, argument, _ := strings.Cut(strings.Trim(strings.ReplaceAll(line, "\t", " "), " "), " ")
	if _, err := os.Stat(interpreter); err != nil {
		return "", fmt.Errorf("names the interpreter %q, which does not exist", interpreter)
	}
	name := programOfEnv(strings.TrimLeft(argument, " "))
	if filepath.Base(interpreter) != "env" || name == "" {
		return interpreter, nil
	}
	path, err := exec.LookPath(name)
	if err != nil && !errors.Is(err, exec.ErrDot) {
		return "", fmt.Errorf("names the interpreter %q, which is not in PATH", name)
	}
	return path, nil
}

// programOfEnv returns the program that the line "#!/usr/bin/env ARGUMENT" runs, or "" if that is not certain.
func programOfEnv(argument string) string {
	words := []string{argument} // Linux passes the rest of the line as one argument
	if rest, split := strings.CutPrefix(argument, "-S"); split || runtime.GOOS != "linux" {
		words = strings.Fields(rest)
	}
	for _, word := range words {
		if strings.HasPrefix(word, "-") || strings.HasPrefix(word, "PATH=") || strings.ContainsAny(word, `$'"\`) {
			return ""
		}
		if !strings.Contains(word, "=") {
			return word
		}
	}
	return ""
}
