package main

import (
	"archive/zip"
	"bytes"
	"io/fs"
	"os"
	"regexp"
	"strings"
	"testing"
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
