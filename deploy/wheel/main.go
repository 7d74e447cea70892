// Command wheel packs the Python package and a leasemq binary into a wheel, and prints the wheel's path. deploy/build
// runs it in the root of the repository. It needs no Python, and the same input gives the same bytes.
//
//	go run ./deploy/wheel OS/ARCH BINARY DIRECTORY
package main

import (
	"archive/zip"
	"bytes"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"io/fs"
	"log"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"github.com/leasemq/leasemq"
)

// platformTags lists where pip may install a wheel. The Linux binary is static, so it runs with any C library.
var platformTags = map[string][]string{
	"linux/amd64":  {"manylinux_2_17_x86_64", "musllinux_1_1_x86_64"},
	"linux/arm64":  {"manylinux_2_17_aarch64", "musllinux_1_1_aarch64"},
	"darwin/amd64": {"macosx_13_0_x86_64"},
	"darwin/arm64": {"macosx_13_0_arm64"},
}

// licenses are the SPDX identifiers of the licenses of leasemq and of the modules in its binary.
var licenses = []string{"Apache-2.0", "BSD-2-Clause", "BSD-3-Clause", "CC0-1.0", "MIT", "MPL-2.0"}

func main() {
	log.SetFlags(0)
	if len(os.Args) != 4 {
		log.Fatal("usage: wheel OS/ARCH BINARY DIRECTORY")
	}
	platform, binary, directory := os.Args[1], os.Args[2], os.Args[3]
	if platformTags[platform] == nil {
		log.Printf("wheel: there is no wheel for %s", platform)
		return
	}
	program, err := os.ReadFile(binary)
	if err != nil {
		log.Fatal(err)
	}
	name, wheel, err := build(os.DirFS("python"), leasemq.Version(), platformTags[platform], program)
	if err == nil {
		err = os.WriteFile(filepath.Join(directory, name), wheel, 0o644)
	}
	if err != nil {
		log.Fatal("wheel: ", err)
	}
	fmt.Println(filepath.Join(directory, name))
}

// build returns the file name and the content of a wheel. source is the directory with pyproject.toml.
func build(source fs.FS, version string, tags []string, program []byte) (string, []byte, error) {
	version = pep440.Replace(version)
	metadata, err := metadataOf(source, version)
	if err != nil {
		return "", nil, err
	}
	var w wheelWriter
	w.zip = zip.NewWriter(&w.out)
	err = fs.WalkDir(source, "src", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || path.Ext(name) != ".py" && entry.Name() != "py.typed" {
			return err
		}
		content, err := fs.ReadFile(source, name)
		w.add(strings.TrimPrefix(name, "src/"), 0o644, content)
		return err
	})
	if err != nil {
		return "", nil, err
	}
	license, err := fs.ReadFile(source, "LICENSE")
	if err != nil {
		return "", nil, err
	}
	stem := "leasemq-" + version
	w.add(stem+".data/scripts/leasemq", 0o755, program)
	w.add(stem+".dist-info/licenses/LICENSE", 0o644, license)
	if others, err := fs.ReadFile(source, "LICENSES"); err == nil { // deploy/build adds those of the binary's modules
		w.add(stem+".dist-info/licenses/LICENSES", 0o644, others)
		metadata = append(metadata, "License-File: LICENSES\n"...)
	}
	w.add(stem+".dist-info/METADATA", 0o644, metadata)
	description := "Wheel-Version: 1.0\nGenerator: leasemq\nRoot-Is-Purelib: false\n"
	for _, tag := range tags {
		description += "Tag: py3-none-" + tag + "\n"
	}
	w.add(stem+".dist-info/WHEEL", 0o644, []byte(description))
	w.add(stem+".dist-info/RECORD", 0o644, []byte(w.record+stem+".dist-info/RECORD,,\n"))
	if w.err == nil {
		w.err = w.zip.Close()
	}
	return stem + "-py3-none-" + strings.Join(tags, ".") + ".whl", w.out.Bytes(), w.err
}

// wheelWriter writes a zip archive and the list of its hashes. It keeps the first error.
type wheelWriter struct {
	out    bytes.Buffer
	zip    *zip.Writer
	record string
	err    error
}

func (w *wheelWriter) add(name string, mode fs.FileMode, content []byte) {
	header := &zip.FileHeader{Name: name, Method: zip.Deflate, Modified: time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC)}
	header.SetMode(mode)
	file, err := w.zip.CreateHeader(header)
	if err == nil {
		_, err = file.Write(content)
	}
	if w.err == nil {
		w.err = err
	}
	sum := sha256.Sum256(content)
	w.record += fmt.Sprintf("%s,sha256=%s,%d\n", name, base64.RawURLEncoding.EncodeToString(sum[:]), len(content))
}

func metadataOf(source fs.FS, version string) ([]byte, error) {
	project, err := fs.ReadFile(source, "pyproject.toml")
	if err != nil {
		return nil, err
	}
	metadata := fmt.Appendf(nil, "Metadata-Version: 2.4\nName: leasemq\nVersion: %s\nLicense-File: LICENSE\n", version)
	metadata = fmt.Appendf(metadata, "License-Expression: %s\n", strings.Join(licenses, " AND "))
	for _, field := range [][2]string{{"description", "Summary"}, {"requires-python", "Requires-Python"}} {
		value := regexp.MustCompile(`(?m)^` + field[0] + ` = "(.*)"$`).FindSubmatch(project)
		if value == nil {
			return nil, fmt.Errorf("pyproject.toml has no line %s = \"...\"", field[0])
		}
		metadata = fmt.Appendf(metadata, "%s: %s\n", field[1], value[1])
	}
	_, classifiers, _ := bytes.Cut(project, []byte("\nclassifiers = [\n"))
	classifiers, _, _ = bytes.Cut(classifiers, []byte("]\n"))
	for line := range bytes.Lines(classifiers) {
		metadata = fmt.Appendf(metadata, "Classifier: %s\n", bytes.Trim(line, " \",\n"))
	}
	_, extras, _ := bytes.Cut(project, []byte("[project.optional-dependencies]\n"))
	extras, _, _ = bytes.Cut(extras, []byte("\n\n"))
	for line := range bytes.Lines(extras) {
		extra := extraLine.FindSubmatch(line)
		if extra == nil {
			return nil, fmt.Errorf("pyproject.toml has an extra that is not like name = [\"requirement\"]: %s", line)
		}
		metadata = fmt.Appendf(metadata, "Provides-Extra: %s\n", extra[1])
		for requirement := range strings.SplitSeq(string(extra[2]), `", "`) {
			metadata = fmt.Appendf(metadata, "Requires-Dist: %s; extra == \"%s\"\n", requirement, extra[1])
		}
	}
	return metadata, nil
}

// extraLine matches an extra whose requirements are on one line and have no environment markers.
var extraLine = regexp.MustCompile(`^([a-z]+) = \["([^;]+)"\]\n?$`)

// pep440 rewrites a pre-release, such as 1.2.3-rc.1, in the normal form that the name of a wheel needs.
var pep440 = strings.NewReplacer("-alpha.", "a", "-beta.", "b", "-rc.", "rc")
