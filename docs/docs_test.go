package docs

import (
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/leasemq/leasemq"
)

var (
	codeBlock = regexp.MustCompile("(?ms)^```.*?^```")
	linkTo    = regexp.MustCompile(`\]\(([^)\s]+)\)`)
	headline  = regexp.MustCompile(`(?m)^#+ (.*)$`)
	linkText  = regexp.MustCompile(`\[([^\]]*)\]\([^)]*\)`)
	notInName = regexp.MustCompile(`[^\p{L}\p{N}_\- ]`)
	goFile    = regexp.MustCompile("`([\\w/]+\\.go)`")
)

// section is a part of a page, up to the next title of the same level.
func section(t *testing.T, page, title string) string {
	t.Helper()
	_, text, found := strings.Cut(page, "\n"+title+"\n")
	if !found {
		t.Fatalf("there is no section %q", title)
	}
	level, _, _ := strings.Cut(title, " ")
	text, _, _ = strings.Cut(text, "\n"+level+" ")
	return text
}

// prose is a document without its blocks of code.
func prose(t *testing.T, path string) string { return codeBlock.ReplaceAllString(read(t, path), "") }

var anchorsByPath = map[string]map[string]bool{}

// anchors returns the names by which links refer to the headings of a page.
func anchors(t *testing.T, path string) map[string]bool {
	if names, ok := anchorsByPath[path]; ok {
		return names
	}
	names := map[string]bool{}
	anchorsByPath[path] = names
	for _, line := range headline.FindAllStringSubmatch(prose(t, path), -1) {
		name := strings.ToLower(linkText.ReplaceAllString(line[1], "$1"))
		names[strings.ReplaceAll(notInName.ReplaceAllString(name, ""), " ", "-")] = true
	}
	return names
}

// checkLink fails the test unless the file exists and has a heading for the anchor, which may be empty.
func checkLink(t *testing.T, from, file, anchor string) {
	t.Helper()
	if _, err := os.Stat(file); err != nil {
		t.Errorf("%s has a broken link: %v", from, err)
	} else if anchor != "" && !anchors(t, file)[anchor] {
		t.Errorf("%s links to #%s, but %s has no such heading", from, anchor, file)
	}
}

// eachLink calls visit for every relative link in the Markdown files at or below root.
func eachLink(t *testing.T, root string, visit func(page, file, anchor string)) {
	t.Helper()
	err := filepath.WalkDir(root, func(page string, entry fs.DirEntry, err error) error {
		if err == nil && entry.IsDir() && (entry.Name() == "node_modules" || entry.Name() == ".venv" || page == "vendor") {
			return filepath.SkipDir // installed packages have pages of their own
		}
		if err != nil || entry.IsDir() || filepath.Ext(page) != ".md" {
			return err
		}
		for _, link := range linkTo.FindAllStringSubmatch(prose(t, page), -1) {
			switch file, anchor, _ := strings.Cut(link[1], "#"); {
			case strings.Contains(file, "://"):
			case file == "":
				visit(page, page, anchor)
			default:
				visit(page, filepath.Join(filepath.Dir(page), file), anchor)
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

func TestLinksLeadSomewhere(t *testing.T) {
	links := map[string]int{} // by directory
	eachLink(t, ".", func(page, file, anchor string) {
		links[filepath.Base(filepath.Dir(page))]++
		checkLink(t, page, file, anchor)
	})
	if links["docs"] < 50 || links["reference"] < 50 {
		t.Errorf("found too few links: %v", links)
	}
}

func TestIndexesListEveryPage(t *testing.T) {
	t.Parallel()
	for _, dir := range []string{"docs", "docs/reference"} {
		index := read(t, dir+"/README.md")
		pages, err := filepath.Glob(dir + "/*.md")
		if err != nil || len(pages) == 0 {
			t.Fatalf("found no pages in %s: %v", dir, err)
		}
		for _, page := range pages {
			if name := filepath.Base(page); name != "README.md" && !strings.Contains(index, "("+name+")") {
				t.Errorf("%s/README.md does not list %s", dir, name)
			}
		}
	}
}

// releases returns the versions in the table of formats, such as "0.11".
func releases(t *testing.T) []string {
	t.Helper()
	var versions []string
	formats := section(t, read(t, "docs/reference/versions.md"), "## Formats")
	for _, row := range regexp.MustCompile(`(?m)^\| (\d+\.\d+) \|`).FindAllStringSubmatch(formats, -1) {
		versions = append(versions, row[1])
	}
	if len(versions) == 0 {
		t.Fatal("found no releases in docs/reference/versions.md")
	}
	return versions
}

func TestChangelogDescribesEveryRelease(t *testing.T) {
	t.Parallel()
	changelog := read(t, "CHANGELOG.md")
	for _, release := range releases(t) {
		if !strings.Contains(changelog, "\n## "+release+"\n") {
			t.Errorf("CHANGELOG.md has no heading for the release %s", release)
		}
	}
}

// The manual describes one version. An example may name that version in full, as the tag of an image does.
func TestOnlyPagesOnVersionsNameARelease(t *testing.T) {
	t.Parallel()
	exempt := []string{
		"docs/reference/versions.md", "docs/reference/file-formats.md",
		"docs/benchmarks.md", // its latencies, such as 0.11, look like versions
	}
	// A quantity matches with its context, as in "0.7 s", "0.5 to 3 ms" and "sleep(0.3)".
	number := regexp.MustCompile(`(\w\()?(\d+\.\d+)[\d.]*(%|\s*(?:s|ms|µs|seconds|MiB|MB|to \d+)\b)?`)
	known := releases(t)
	pages, err := filepath.Glob("docs/*.md")
	if err != nil {
		t.Fatal(err)
	}
	nested, err := filepath.Glob("docs/*/*.md")
	if err != nil {
		t.Fatal(err)
	}
	for _, page := range slices.Concat(pages, nested, []string{"README.md"}) {
		if slices.Contains(exempt, filepath.ToSlash(page)) {
			continue
		}
		for _, match := range number.FindAllStringSubmatch(read(t, page), -1) {
			text, minor, isQuantity := match[0], match[2], match[1] != "" || match[3] != ""
			if !isQuantity && text != leasemq.Version() && slices.Contains(known, minor) {
				t.Errorf("%s names the release %s; move that text to docs/reference/versions.md", page, text)
			}
		}
	}
}

// The archives and packages contain only the paths in deploy/documents, so their pages must not link to other files.
func TestLinksWorkInARelease(t *testing.T) {
	t.Parallel()
	shipped := strings.Fields(read(t, "deploy/documents"))
	for _, root := range shipped {
		eachLink(t, root, func(page, file, _ string) {
			if !slices.ContainsFunc(shipped, func(path string) bool {
				return strings.HasPrefix(filepath.ToSlash(file)+"/", path+"/")
			}) {
				t.Errorf("%s links to %s, which releases lack; add it to deploy/documents", page, file)
			}
		})
	}
}

// Alerts, the example configuration and help texts name pages by their path in the repository.
func TestNamedPagesExist(t *testing.T) {
	const alerts = "deploy/prometheus/alerts.yml"
	named := regexp.MustCompile(`\b(docs/[\w/-]+\.md)(?:#([\w-]+))?`)
	for _, path := range []string{
		alerts, "deploy/prometheus/outbox-alerts.yml", "deploy/prometheus/gateway-alerts.yml",
		"deploy/prometheus/standby-alerts.yml", "deploy/leasemq.yaml", "docs/reference/commands.md",
	} {
		for _, link := range named.FindAllStringSubmatch(read(t, path), -1) {
			checkLink(t, path, link[1], link[2])
		}
	}
	// Only the alert rules of earlier releases name these sections.
	for _, link := range []string{
		"admin-tools.md#assigned-groups", "recovery.md#the-background-check",
		"storage-rules.md#the-memory-budget", "storage-rules.md#the-system-clock",
	} {
		file, anchor, _ := strings.Cut(link, "#")
		checkLink(t, "a released alert", "docs/reference/"+file, anchor)
	}
	for _, alert := range strings.Split(read(t, alerts), "- alert: ")[1:] {
		if !strings.Contains(alert, "runbook: docs/") {
			t.Errorf("the alert %s has no runbook", strings.Fields(alert)[0])
		}
	}
}

// The source files that the pages for developers name exist. A name without a directory belongs to a package that the
// same line names.
func TestNamedSourceFilesExist(t *testing.T) {
	t.Parallel()
	directory := regexp.MustCompile("`([\\w/]+)[/`]")
	for _, path := range []string{"docs/architecture.md", "docs/reference/source-map.md", "CONTRIBUTING.md"} {
		found := 0
		for _, part := range strings.Split(prose(t, path), "\n") {
			for _, file := range goFile.FindAllStringSubmatch(part, -1) {
				found++
				exists := false
				candidates := []string{file[1]}
				for _, d := range directory.FindAllStringSubmatch(part, -1) {
					candidates = append(candidates, filepath.Join(d[1], file[1]))
				}
				for _, c := range candidates {
					_, err := os.Stat(c)
					exists = exists || err == nil
				}
				if !exists {
					t.Errorf("%s names %s", path, file[1])
				}
			}
		}
		if found < 10 {
			t.Errorf("%s names only %d files", path, found)
		}
	}
}

// The table of packages in docs/reference/source-map.md has them in the order in which they import each other.
func TestPackagesImportWhatIsBelow(t *testing.T) {
	t.Parallel()
	const module = "github.com/leasemq/leasemq/"
	rows := map[string]int{}
	for i, line := range strings.Split(section(t, read(t, "docs/reference/source-map.md"), "## Packages"), "\n") {
		if cells := strings.Split(line, "|"); len(cells) > 2 {
			for _, name := range regexp.MustCompile("`([^`]+)`").FindAllStringSubmatch(cells[1], -1) {
				rows[name[1]] = i
			}
		}
	}
	checked := 0
	for name, row := range rows {
		files, err := filepath.Glob(name + "/*.go")
		if err != nil || len(files) == 0 {
			t.Errorf("there is no package %s: %v", name, err)
		}
		for _, path := range files {
			if strings.HasSuffix(path, "_test.go") {
				continue
			}
			file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.ImportsOnly)
			if err != nil {
				t.Fatal(err)
			}
			for _, x := range file.Imports {
				imported, err := strconv.Unquote(x.Path.Value)
				if err != nil {
					t.Fatal(err)
				}
				if below, listed := rows[strings.TrimPrefix(imported, module)]; listed {
					if checked++; below < row {
						t.Errorf("%s imports %s, which is above it", path, imported)
					}
				}
			}
		}
	}
	if checked < 100 {
		t.Errorf("%d imports were checked", checked)
	}
}

func TestSourceMapListsEveryPackage(t *testing.T) {
	t.Parallel()
	page, packages := read(t, "docs/reference/source-map.md"), map[string]bool{}
	err := filepath.WalkDir(".", func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if entry.IsDir() && slices.Contains([]string{".git", ".venv", "examples", "node_modules", "testdata", "vendor"}, entry.Name()) {
			return filepath.SkipDir
		}
		if filepath.Ext(path) != ".go" || strings.HasSuffix(path, "_test.go") {
			return nil
		}
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.PackageClauseOnly)
		if err == nil && file.Name.Name != "main" {
			packages[filepath.ToSlash(filepath.Dir(path))] = true
		}
		return err
	})
	if err != nil || len(packages) < 100 {
		t.Fatalf("found %d packages: %v", len(packages), err)
	}
	for name := range packages {
		if !strings.Contains(page, "`"+name+"`") {
			t.Errorf("add the package %s to docs/reference/source-map.md", name)
		}
	}
}
