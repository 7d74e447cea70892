// Package secretfile reads passwords from files.
package secretfile

import (
	"errors"
	"fmt"
	"io"
	"os"
	"runtime"
	"strings"
	"unicode/utf8"
)

// maxBytes limits a password. A longer line means that the wrong file was named.
const maxBytes = 1 << 10

// mountedMode is the strictest mode in which Kubernetes can mount a Secret for a user other than root.
const mountedMode = 0o440

// MinLength is the number of characters below which a password or a token deserves a warning.
const MinLength = 16

// IsShort reports whether a secret has fewer than MinLength characters.
func IsShort(secret string) bool { return utf8.RuneCountInString(secret) < MinLength }

// ErrEmpty means that the first line of a file is empty.
var ErrEmpty = errors.New("it is empty")

// Read returns the first line of a file. exposed reports that users other than the owner may read the file, which
// deserves a warning. Errors name the file, but never include its content.
func Read(path string) (secret string, exposed bool, err error) { return ReadWith(path, FirstLine) }

// ReadWith is like Read, but lets parse find the secret in the file.
func ReadWith(path string, parse func(io.Reader) (string, error)) (secret string, exposed bool, err error) {
	f, err := os.Open(path)
	if err != nil {
		return "", false, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return "", false, err
	}
	if secret, err = parse(f); err != nil {
		return "", false, fmt.Errorf("%s: %w", path, err)
	}
	mode := info.Mode()
	return secret, mode.IsRegular() && mode.Perm()&0o077 != 0 && mode.Perm() != mountedMode && runtime.GOOS != "windows", nil
}

// FirstLine returns the first line of r without its line ending. The error is ErrEmpty if that line is empty.
func FirstLine(r io.Reader) (string, error) {
	b, err := io.ReadAll(io.LimitReader(r, maxBytes+1))
	if err != nil {
		return "", err
	}
	line, _, _ := strings.Cut(string(b), "\n")
	line = strings.TrimSuffix(line, "\r")
	switch {
	case line == "":
		return "", ErrEmpty
	case len(line) > maxBytes:
		return "", fmt.Errorf("its first line has more than %d bytes, which is too long for a password", maxBytes)
	}
	return line, nil
}
