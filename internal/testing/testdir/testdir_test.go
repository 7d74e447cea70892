package testdir

import (
	"errors"
	"io/fs"
	"os"
	"testing"
)

func TestALaterDirectoryOutlivesTheCleanupOfItsServer(t *testing.T) {
	var first, later string
	t.Run("server", func(t *testing.T) {
		first = New(t)
		t.Cleanup(func() {
			if _, err := os.Stat(later); err != nil {
				t.Errorf("the directory was removed before its server stopped: %v", err)
			}
		})
		later = New(t)
	})
	for _, dir := range []string{first, later} {
		if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("%s was not removed: %v", dir, err)
		}
	}
}
