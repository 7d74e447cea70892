package main

import (
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// licensesIn returns the SPDX identifiers of the licenses whose texts are in a module's license file.
func licensesIn(t *testing.T, dir string) (found []string) {
	t.Helper()
	files, _ := filepath.Glob(filepath.Join(dir, "LICENSE*"))
	var text string
	for _, file := range files {
		content, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		text += strings.Join(strings.Fields(string(content)), " ")
	}
	for id, phrase := range map[string]string{
		"Apache-2.0":   "Apache License",
		"BSD-2-Clause": "Redistribution and use in source and binary forms",
		"CC0-1.0":      "CC0 1.0",
		"MIT":          "Permission is hereby granted, free of charge",
		"MPL-2.0":      "Mozilla Public License",
	} {
		if id == "BSD-2-Clause" && strings.Contains(text, "Neither the name") {
			id = "BSD-3-Clause"
		}
		if strings.Contains(text, phrase) {
			found = append(found, id)
		}
	}
	return found
}

func TestMetadataNamesTheLicensesOfTheBinary(t *testing.T) {
	dirs, err := exec.Command("go", "list", "-deps", "-f", "{{with .Module}}{{.Dir}}{{end}}", "../../cmd/leasemq").Output()
	if err != nil {
		t.Fatal(err)
	}
	used := map[string]bool{}
	for _, dir := range slices.Compact(slices.Sorted(strings.Lines(string(dirs)))) {
		found := licensesIn(t, strings.TrimSpace(dir))
		if len(found) == 0 {
			t.Errorf("the license of %s is unknown", dir)
		}
		for _, id := range found {
			used[id] = true
		}
	}
	want := "\nLicense-Expression: " + strings.Join(slices.Sorted(maps.Keys(used)), " AND ") + "\n"
	if metadata, err := metadataOf(os.DirFS("../../python"), "1.2.3"); err != nil || !strings.Contains(string(metadata), want) {
		t.Errorf("METADATA lacks %q: %v\n%s", want, err, metadata)
	}
}
