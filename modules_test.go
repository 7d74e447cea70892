package leasemq

import (
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

const workspaceModule = "internal/workspace"

// requirements returns the versions that the go.mod in dir requires, by module.
func requirements(t *testing.T, dir string) map[string]string {
	t.Helper()
	versions := map[string]string{}
	line := regexp.MustCompile(`(?m)^(?:\t|require )(\S+) (v\S+)`)
	for _, match := range line.FindAllStringSubmatch(read(t, dir+"/go.mod"), -1) {
		versions[match[1]] = match[2]
	}
	if len(versions) == 0 {
		t.Fatalf("found no requirements in %s/go.mod", dir)
	}
	return versions
}

// Every requirement of go.mod is in the module graph of a program that imports the client, and can raise its versions.
func TestImportersGetNeitherGRPCNorTools(t *testing.T) {
	t.Parallel()
	unwanted := regexp.MustCompile(`grpc|genproto|opentelemetry|chromedp|openapi|honnef\.co|golang\.org/x/(tools|exp|mod)`)
	for module := range requirements(t, ".") {
		if unwanted.MatchString(module) {
			t.Errorf("go.mod requires %s; require it in %s, and run .ci/tidy", module, workspaceModule)
		}
	}
	if directive := regexp.MustCompile(`(?m)^(replace|exclude)\b`).FindString(read(t, "go.mod")); directive != "" {
		t.Errorf("go.mod has the directive %s, with which 'go install PATH@VERSION' fails", directive)
	}
}

// Importers and 'go install PATH@VERSION' ignore go.work. They must still get the versions that the tests have used.
func TestOnlyTheGatewayNeedsTheWorkspace(t *testing.T) {
	t.Parallel()
	const format = `{{if .DepOnly}}{{with .Module}}{{.Path}} {{.Version}}{{end}}{{end}}`
	list := func(args ...string) []string {
		command := exec.CommandContext(t.Context(), "go", append([]string{"list", "-buildvcs=false"}, args...)...)
		command.Stderr = t.Output()
		out, err := command.Output()
		if err != nil {
			t.Fatal(err)
		}
		return strings.Split(strings.TrimSpace(string(out)), "\n")
	}
	args := []string{"-deps", "-f", format}
	for _, path := range list("-find", "./...") {
		if !strings.Contains(path, "gateway") {
			args = append(args, path)
		}
	}
	required := requirements(t, ".")
	for _, line := range list(args...) {
		if module, version, _ := strings.Cut(line, " "); required[module] != version {
			t.Fatalf("the workspace builds with %s, but go.mod requires the version %q", line, required[module])
		}
	}
}

// The go command refuses to work in a module that the nearest go.work does not list.
func TestOtherModulesHaveTheirOwnWorkspace(t *testing.T) {
	t.Parallel()
	err := filepath.WalkDir(".", func(path string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
		case path == workspaceModule, entry.Name() == "node_modules", entry.IsDir() && path != "." && path[0] == '.':
			return filepath.SkipDir
		case entry.Name() == "go.mod":
			_, err = os.Stat(filepath.Join(filepath.Dir(path), "go.work"))
		}
		return err
	})
	if err != nil {
		t.Error(err)
	}
}
