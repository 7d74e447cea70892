package durable

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
)

func TestEveryNewNameIsFlushed(t *testing.T) {
	root := t.TempDir()
	var flushed []string
	original := syncDir
	t.Cleanup(func() { syncDir = original })
	syncDir = func(dir string) error {
		entries, err := os.ReadDir(dir)
		for _, e := range entries {
			flushed = append(flushed, e.Name())
		}
		return err
	}
	dir := filepath.Join(root, "a", "b")
	if err := MkdirAll(dir); err != nil {
		t.Fatal(err)
	}
	if err := WriteFile(filepath.Join(dir, "c"), []byte("text")); err != nil {
		t.Fatal(err)
	}
	if want := []string{"a", "b", "c"}; !slices.Equal(flushed, want) {
		t.Errorf("the flushed names are %q, want %q", flushed, want)
	}
	if err := MkdirAll(filepath.Join(dir, "c")); err == nil {
		t.Error("MkdirAll accepts a file as a directory")
	}
}
