package leasemq

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/codec"
)

// Go modules, dpkg, rpm and pip all understand these forms, and sort them in the same way.
func TestVersionSuitsEveryPackageFormat(t *testing.T) {
	if !regexp.MustCompile(`^\d+\.\d+\.\d+(-(alpha|beta|rc)\.\d+)?$`).MatchString(Version()) {
		t.Errorf("the version is %q; use a form like 1.2.3 or 1.2.3-rc.1", Version())
	}
}

func TestReferenceListsThisVersionWithItsFormat(t *testing.T) {
	page, err := os.ReadFile("docs/reference/versions.md")
	if err != nil {
		t.Fatal(err)
	}
	minor := regexp.MustCompile(`^\d+\.\d+`).FindString(Version())
	rows := regexp.MustCompile(`(?m)^\| (\d+\.\d+|unreleased) \| \d+ \|.*`).FindAllString(string(page), 2)
	if len(rows) < 2 || !strings.Contains(rows[0], fmt.Sprintf("| %d | %[1]d |", codec.NewestFormat)) {
		t.Fatalf("the table of formats does not begin with format %d: %q", codec.NewestFormat, rows)
	}
	if strings.HasPrefix(rows[0], "| unreleased ") {
		rows = rows[1:]
	}
	if !strings.HasPrefix(rows[0], "| "+minor+" ") {
		t.Errorf("the newest release in the table of formats is not %s: %q", minor, rows[0])
	}
}
