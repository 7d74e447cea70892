//go:build unix

package secretfile

import (
	"os"
	"path/filepath"
	"testing"
)

func TestAMountedSecretIsNotExposed(t *testing.T) {
	for mode, want := range map[os.FileMode]bool{0o600: false, 0o440: false, 0o640: true, 0o444: true} {
		path := filepath.Join(t.TempDir(), "password")
		if err := os.WriteFile(path, []byte("s3cret\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := os.Chmod(path, mode); err != nil {
			t.Fatal(err)
		}
		if _, exposed, err := Read(path); err != nil || exposed != want {
			t.Errorf("mode %#o: exposed is %v: %v", mode, exposed, err)
		}
	}
}
