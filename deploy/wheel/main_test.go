package main

import (
	"archive/zip"
	"bytes"
	"io/fs"
	"os"
	"strings"
	"testing"
)

func TestPythonVersion(t *testing.T) {
	for goVersion, want := range map[string]string{
		"v1.2.3":                                      "1.2.3",
		"v1.2.3-rc.1":                                 "1.2.3rc1",
		"v0.0.0-20261225231800-0123456789ab":          "0.0.0.dev20261225231800+g0123456789ab",
		"v1.2.4-0.20261225231800-0123456789ab":        "1.2.4.dev20261225231800+g0123456789ab",
		"v1.2.3-beta.2.0.20261225231800-0123456789ab": "1.2.3b2.post20261225231800+g0123456789ab",
		"(devel)": "",
	} {
		if got, err := pythonVersion(goVersion); got != want || (err != nil) != (want == "") {
			t.Errorf("%s: got %q, %v; want %q", goVersion, got, err, want)
		}
	}
}

func TestWheelIsReproducibleAndComplete(t *testing.T) {
	source, tags := os.DirFS("../../python"), platformTags["linux/arm64"]
	name, wheel, err := build(source, "v1.2.3", tags, []byte("binary"))
	if err != nil || name != "leasemq-1.2.3-py3-none-manylinux_2_17_aarch64.musllinux_1_1_aarch64.whl" {
		t.Fatal(name, err)
	}
	if _, again, _ := build(source, "v1.2.3", tags, []byte("binary")); !bytes.Equal(wheel, again) {
		t.Error("two builds differ")
	}
	files, err := zip.NewReader(bytes.NewReader(wheel), int64(len(wheel)))
	if err != nil {
		t.Fatal(err)
	}
	if info, err := fs.Stat(files, "leasemq-1.2.3.data/scripts/leasemq"); err != nil || info.Mode() != 0o755 {
		t.Errorf("the binary: %v, %v", info, err)
	}
	record, _ := fs.ReadFile(files, "leasemq-1.2.3.dist-info/RECORD")
	if lines := strings.Count(string(record), "\n"); lines != len(files.File) || !bytes.Contains(record, []byte("py.typed")) {
		t.Errorf("RECORD of %d files:\n%s", len(files.File), record)
	}
}
