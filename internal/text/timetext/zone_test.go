package timetext

import (
	"archive/zip"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// The test reads the list of zones that package time/tzdata is generated from.
func TestEveryZoneIsFoundInAnyCase(t *testing.T) {
	root, err := exec.Command("go", "env", "GOROOT").Output()
	if err != nil {
		t.Skip("the go command is missing:", err)
	}
	zones, err := zip.OpenReader(filepath.Join(strings.TrimSpace(string(root)), "lib", "time", "zoneinfo.zip"))
	if err != nil {
		t.Skip("the Go installation has no list of zones:", err)
	}
	defer zones.Close()
	for _, f := range zones.File {
		for _, typed := range []string{f.Name, strings.ToLower(f.Name), strings.ToUpper(f.Name)} {
			switch name := ZoneName(typed); {
			case strings.Contains(f.Name, "/"):
				if name != f.Name {
					t.Errorf("%s becomes %s", typed, name)
				}
			case name == "UTC" || strings.Contains(name, "/"):
				if !sameOffsets(t, name, f.Name) {
					t.Errorf("%s becomes %s, which shows other times", typed, name)
				}
			case !strings.Contains("CET EET MET WET EST MST HST Factory", f.Name):
				t.Errorf("%s is unknown", typed)
			}
		}
	}
}

func sameOffsets(t *testing.T, a, b string) bool {
	offset := func(name string, at time.Time) int {
		zone, err := time.LoadLocation(name)
		if err != nil {
			t.Fatal(err)
		}
		_, seconds := at.In(zone).Zone()
		return seconds
	}
	for month := time.January; month <= time.December; month++ {
		if at := time.Date(2027, month, 20, 0, 0, 0, 0, time.UTC); offset(a, at) != offset(b, at) {
			return false
		}
	}
	return true
}
