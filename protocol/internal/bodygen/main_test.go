package main

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// The tests of the packages protocol and codec check what the generated methods do.

func TestGeneratedFilesAreCurrent(t *testing.T) {
	for _, name := range []string{"protocol", "codec"} {
		dir := filepath.Join("../../..", name)
		want, err := generate(dir)
		if err != nil {
			t.Fatal(err)
		}
		have, err := os.ReadFile(filepath.Join(dir, outputFile))
		if err != nil || !bytes.Equal(have, want) {
			t.Errorf("%s/%s is missing or out of date; run go generate ./%[1]s", name, outputFile)
		}
	}
}

func TestWrongLayoutsAreRefused(t *testing.T) {
	const parts = `
type Bare struct{ N uint8 }

//wire:layout Numbers
type WithList struct{ Numbers []uint16 }

//wire:layout N:optional
type WithOptional struct{ N uint8 }
`
	for _, c := range []struct{ layout, fields, want string }{
		{"A", "A, B uint8", "the layout of T omits [B]"},
		{"A A", "A uint8", "lists A twice"},
		{"A B", "A uint8", "lists B twice, or the struct has no such field"},
		{"A", "A int", "T.A: the type int has no encoding"},
		{"A", "A Bare", "T.A: Bare must be a struct with a wire:layout directive"},
		{"A:optinal", "A uint8", `T.A: the option "optinal"`},
		{"A:long", "A string", `T.A: the option "long"`},
		{"A:text", "A []byte", `T.A: the option "text"`},
		{"A:long,max=8", "A []byte", `T.A: the option "max=8"`},
		{"A:max=8", "A uint16", `T.A: the option "max=8"`},
		{"A:optional B", "A, B uint8", "T.B is required, but follows an optional field"},
		{"A B", "A WithOptional; B uint8", "T.B is required, but follows an optional field"},
		{"A", "A []WithList", "T.A: the entry of a list cannot have"},
		{"A", "A []WithOptional", "T.A: the entry of a list cannot have"},
	} {
		dir := t.TempDir()
		source := "package protocol\n\n//wire:layout \"T request\" " + c.layout + "\ntype T struct{" + c.fields + "}\n" + parts
		if err := os.WriteFile(filepath.Join(dir, "t.go"), []byte(source), 0o644); err != nil {
			t.Fatal(err)
		}
		if _, err := generate(dir); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("layout %q of {%s}: got %v, want %q", c.layout, c.fields, err, c.want)
		}
	}
}
