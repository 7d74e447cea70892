// Package configfile reads YAML files into keys and values with their line numbers, and does not interpret the keys.
//
// It reports several mistakes of a file at once. It limits the size and the depth of a file before the parser runs, so
// that a wrong file cannot exhaust the memory of a running broker.
package configfile

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"syscall"
	"unicode/utf8"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

const (
	// maxBytes limits the text that the YAML parser gets at once, and so a file of settings.
	maxBytes = 1 << 20
	// MaxTreeBytes limits a file for ParseTree. It allows for a million entries with the longest names.
	MaxTreeBytes = 256 << 20
)

// Read returns the text of the file at path as UTF-8, without a byte order mark. An error names the file.
func Read(path string) ([]byte, error) { return ReadUpTo(path, maxBytes) }

// ReadUpTo is Read with another limit on the size of the file.
func ReadUpTo(path string, limitBytes int) ([]byte, error) {
	text, err := read(path, limitBytes)
	if err == nil {
		return text, nil
	}
	if errors.Is(err, syscall.EISDIR) {
		err = errors.New("that is a directory, and a file is needed")
	}
	if inner, ok := errors.AsType[*fs.PathError](err); ok {
		err = inner.Err
	}
	return nil, fmt.Errorf("%s: %w", path, err)
}

func read(path string, limitBytes int) ([]byte, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	return ReadFrom(file, limitBytes)
}

// ReadFrom is ReadUpTo for a stream. Its errors have no file name.
func ReadFrom(r io.Reader, limitBytes int) ([]byte, error) {
	raw, err := io.ReadAll(io.LimitReader(r, int64(limitBytes)+1))
	if err != nil {
		return nil, err
	}
	if len(raw) > limitBytes {
		return nil, fmt.Errorf("it is longer than %d bytes, which is too long for a configuration", limitBytes)
	}
	text, _, err := transform.Bytes(unicode.BOMOverride(transform.Nop), raw)
	if err != nil {
		return nil, err
	}
	if !utf8.Valid(text) {
		return nil, errors.New("it is not in UTF-8: save it in that encoding")
	}
	return text, nil
}
