package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestManualPages(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if r := leasemq(t, nil, "man", dir); r.code != exitOK {
		t.Fatal(r.stderr)
	}
	page, err := os.ReadFile(filepath.Join(dir, "leasemq.1"))
	if err != nil {
		t.Fatal(err)
	}
	if !strings.Contains(string(page), "\n  2  the command line is wrong") {
		t.Errorf("the table of exit codes has lost its lines:\n%s", page)
	}
	if _, err := os.Stat(filepath.Join(dir, "leasemq-topic-create.1")); err != nil {
		t.Error(err)
	}
}
