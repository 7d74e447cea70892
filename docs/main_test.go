package docs

import (
	"log"
	"os"
	"path/filepath"
	"testing"
)

// The tests name files by their paths in the repository.
func TestMain(m *testing.M) {
	if err := os.Chdir(".."); err != nil {
		log.Fatal(err)
	}
	m.Run()
}

func read(t *testing.T, path string) string {
	t.Helper()
	// The go command does not see the Chdir in TestMain. With a relative path, it would reuse a cached result after
	// the file has changed.
	absolute, err := filepath.Abs(path)
	if err != nil {
		t.Fatal(err)
	}
	b, err := os.ReadFile(absolute)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}
