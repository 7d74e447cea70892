package main

import (
	"archive/zip"
	"bytes"
	"debug/macho"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/internal/testing/testsize"
)

func TestPreReleasesGetTheirPythonForm(t *testing.T) {
	for version, want := range map[string]string{
		"1.2.3-alpha.1": "1.2.3a1", "1.2.3-beta.2": "1.2.3b2", "1.2.3-rc.10": "1.2.3rc10",
	} {
		name, _, err := build(os.DirFS("../../python"), version, []string{"any"}, nil)
		if err != nil || name != "leasemq-"+want+"-py3-none-any.whl" {
			t.Errorf("%s: got %q, %v; want the version %q", version, name, err, want)
		}
	}
}

func TestWheelIsReproducibleAndComplete(t *testing.T) {
	source, tags := os.DirFS("../../python"), platformTags["linux/arm64"]
	name, wheel, err := build(source, "1.2.3", tags, []byte("binary"))
	if err != nil || name != "leasemq-1.2.3-py3-none-manylinux_2_17_aarch64.musllinux_1_1_aarch64.whl" {
		t.Fatal(name, err)
	}
	if _, again, _ := build(source, "1.2.3", tags, []byte("binary")); !bytes.Equal(wheel, again) {
		t.Error("two builds differ")
	}
	files, err := zip.NewReader(bytes.NewReader(wheel), int64(len(wheel)))
	if err != nil {
		t.Fatal(err)
	}
	if info, err := fs.Stat(files, "leasemq-1.2.3.data/scripts/leasemq"); err != nil || info.Mode() != 0o755 {
		t.Errorf("the binary: %v, %v", info, err)
	}
	metadata, _ := fs.ReadFile(files, "leasemq-1.2.3.dist-info/METADATA")
	if !regexp.MustCompile(`\nProvides-Extra: tasks\nRequires-Dist: pydantic\S+; extra == "tasks"\n`).Match(metadata) {
		t.Errorf("METADATA lacks the extra:\n%s", metadata)
	}
	if !regexp.MustCompile(`\nRequires-Dist: cramjam\S+; extra == "django"\n`).Match(metadata) {
		t.Errorf("METADATA lacks the second requirement of an extra:\n%s", metadata)
	}
	for _, line := range []string{"Classifier: Development Status :: 4 - Beta", "Classifier: Typing :: Typed", "Provides-Extra: otel"} {
		if !bytes.Contains(metadata, []byte("\n"+line+"\n")) {
			t.Errorf("METADATA lacks the line %q:\n%s", line, metadata)
		}
	}
	record, _ := fs.ReadFile(files, "leasemq-1.2.3.dist-info/RECORD")
	if lines := strings.Count(string(record), "\n"); lines != len(files.File) || !bytes.Contains(record, []byte("py.typed")) {
		t.Errorf("RECORD of %d files:\n%s", len(files.File), record)
	}
}

// oldestMacOS returns the major version of macOS that Go's linker records as the minimum of a program.
func oldestMacOS(t *testing.T) uint32 {
	t.Helper()
	testsize.NeedPrograms(t, "go")
	dir := t.TempDir()
	source, program := filepath.Join(dir, "main.go"), filepath.Join(dir, "program")
	if err := os.WriteFile(source, []byte("package main\n\nfunc main() {}\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	compile := exec.Command("go", "build", "-o", program, source)
	compile.Env = append(os.Environ(), "GOOS=darwin", "GOARCH=arm64", "CGO_ENABLED=0")
	if output, err := compile.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, output)
	}
	file, err := macho.Open(program)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	const buildVersionCommand, minimumOffset = 0x32, 12
	for _, load := range file.Loads {
		if raw := load.Raw(); file.ByteOrder.Uint32(raw) == buildVersionCommand {
			return file.ByteOrder.Uint32(raw[minimumOffset:]) >> 16
		}
	}
	t.Fatal("the program has no LC_BUILD_VERSION")
	return 0
}

func TestTagsNameTheOldestMacOSThatGoSupports(t *testing.T) {
	want := fmt.Sprintf("macosx_%d_0_", oldestMacOS(t))
	for _, platform := range []string{"darwin/amd64", "darwin/arm64"} {
		if tags := platformTags[platform]; len(tags) != 1 || !strings.HasPrefix(tags[0], want) {
			t.Errorf("%s has the tags %q, want one that begins with %s", platform, tags, want)
		}
	}
}
