package versions

import (
	"go/build"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// Building the previous release takes too long for a test, so this one checks only the imports.
func TestTheTestProgramsImportOnlyPackagesOfThePreviousRelease(t *testing.T) {
	const root = "../../.."
	inRelease := func(path string) bool {
		_, err := Output(t.Context(), "git", "-C", root, "cat-file", "-e", PreviousRelease+":"+path)
		return err == nil
	}
	if !inRelease("go.mod") {
		t.Skipf("the test needs git, and a clone with the commit %s", PreviousRelease)
	}
	linux := build.Default
	linux.GOOS = "linux"
	for _, program := range append([]string{"bench/features/trial", "bench/handovers/worker"}, fromCheckout...) {
		source, err := linux.ImportDir(filepath.Join(root, program), 0)
		if err != nil {
			t.Fatal(err)
		}
		for _, imported := range source.Imports {
			path, isOwn := strings.CutPrefix(imported, "github.com/leasemq/leasemq/")
			if isOwn && !slices.Contains(fromCheckout, path) && !inRelease(path) {
				t.Errorf("%s imports %s, which the previous release lacks", program, path)
			}
		}
	}
}
