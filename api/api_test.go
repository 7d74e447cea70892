package api

import (
	"flag"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"log"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

var update = flag.Bool("update", false, "write the lists of promised names")

// The tests name files by their paths in the repository.
func TestMain(m *testing.M) {
	if err := os.Chdir(".."); err != nil {
		log.Fatal(err)
	}
	m.Run()
}

func TestTheListsOfPromisedNamesAreCurrent(t *testing.T) {
	for file, list := range map[string]func(*testing.T) []string{
		"go.txt": goNames, "python.txt": pythonNames, "commands.txt": commandNames, "json.txt": jsonFields,
		"http.txt": routes, "outbox.txt": outboxColumns, "metrics.txt": usedMetrics,
	} {
		t.Run(file, func(t *testing.T) {
			path, names := "api/"+file, slices.Compact(slices.Sorted(slices.Values(list(t))))
			if len(names) == 0 {
				t.Fatal("no names were found")
			}
			if *update {
				must(t, os.WriteFile(path, []byte(strings.Join(names, "\n")+"\n"), 0o644))
			}
			listed := strings.Split(strings.TrimSpace(read(t, path)), "\n")
			for _, name := range without(listed, names) {
				t.Errorf("%s promises what is gone: %s", path, name)
			}
			for _, name := range without(names, listed) {
				t.Errorf("%s lacks: %s", path, name)
			}
			if t.Failed() {
				t.Log("if that is intended, run: go test ./api -update")
			}
		})
	}
}

func without(all, others []string) []string {
	return slices.DeleteFunc(slices.Clone(all), func(name string) bool { return slices.Contains(others, name) })
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func read(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	must(t, err)
	return string(text)
}

func glob(t *testing.T, patterns ...string) (paths []string) {
	t.Helper()
	for _, pattern := range patterns {
		found, err := filepath.Glob(pattern)
		if must(t, err); len(found) == 0 {
			t.Fatalf("no file matches %s", pattern)
		}
		paths = append(paths, found...)
	}
	return paths
}

// captures returns the first group of each match.
func captures(pattern, text string) (list []string) {
	for _, match := range regexp.MustCompile(pattern).FindAllStringSubmatch(text, -1) {
		list = append(list, match[1])
	}
	return list
}

func pythonNames(t *testing.T) (names []string) {
	for _, path := range glob(t, "python/src/leasemq/*.py", "python/src/leasemq/[a-z]*/*.py") {
		module := strings.TrimSuffix(strings.TrimSuffix(strings.TrimPrefix(path, "python/src/"), ".py"), "/__init__")
		if strings.Contains(module, "/_") {
			continue
		}
		for _, name := range captures(`"(\w+)"`, strings.Join(captures(`(?ms)^__all__ = \[(.*?)\]`, read(t, path)), "")) {
			names = append(names, strings.ReplaceAll(module, "/", ".")+"."+name)
		}
	}
	return names
}

// commandNames reads the reference, which a test generates from the commands' help.
func commandNames(t *testing.T) (names []string) {
	for _, section := range strings.Split(read(t, "docs/reference/commands.md"), "\n## ")[1:] {
		command, help, _ := strings.Cut(section, "\n")
		if strings.HasPrefix(command, "leasemq bench") {
			continue
		}
		if _, flags, isCommand := strings.Cut(help, "\nUsage:"); isCommand {
			names = append(names, command)
			for _, name := range captures(`(?m)^  (?:-\w, |    )(--[\w-]+)`, flags) {
				names = append(names, command+" "+name)
			}
		} else if _, codes, found := strings.Cut(help, "Exit codes:"); found {
			for _, code := range captures(`(?m)^  (\d+)  `, codes) {
				names = append(names, "exit code "+code)
			}
		}
	}
	return names
}

// jsonFields returns the tags of structs, and the keys of the maps that a command prints. Each follows the name of its
// package, or the command with which the name of its file begins.
func jsonFields(t *testing.T) (names []string) {
	for _, path := range glob(t, "cmd/leasemq/*.go", "internal/admin/*/*.go", "internal/web/httpapi/*.go", "internal/work/*.go") {
		if strings.HasSuffix(path, "_test.go") || strings.HasPrefix(path, "cmd/leasemq/bench") {
			continue
		}
		owner := filepath.Base(filepath.Dir(path))
		if owner == "leasemq" {
			owner, _, _ = strings.Cut(strings.TrimSuffix(filepath.Base(path), ".go"), "_")
		}
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
		must(t, err)
		for node := range ast.Preorder(file) {
			for _, field := range jsonFieldsOf(node) {
				if field != "" && field != "-" {
					names = append(names, owner+" "+field)
				}
			}
		}
	}
	return names
}

func jsonFieldsOf(node ast.Node) (fields []string) {
	switch node := node.(type) {
	case *ast.Field:
		if node.Tag != nil {
			tag, _ := strconv.Unquote(node.Tag.Value)
			name, _, _ := strings.Cut(reflect.StructTag(tag).Get("json"), ",")
			return []string{name}
		}
	case *ast.CallExpr:
		if call, ok := node.Fun.(*ast.SelectorExpr); !ok || call.Sel.Name != "print" || len(node.Args) == 0 {
			return nil
		}
		for part := range ast.Preorder(node.Args[0]) {
			if entry, ok := part.(*ast.KeyValueExpr); ok {
				if key, ok := entry.Key.(*ast.BasicLit); ok {
					fields = append(fields, strings.Trim(key.Value, `"`))
				}
			}
		}
	}
	return fields
}

func routes(t *testing.T) (names []string) {
	var path string
	for _, key := range captures(`(?m)^(  /\S*|    (?:get|put|post|patch|delete)):$`, read(t, "internal/web/httpapi/openapi.yaml")) {
		if key = strings.TrimSpace(key); key[0] == '/' {
			path = key
		} else {
			names = append(names, fmt.Sprintf("%s %s", path, strings.ToUpper(key)))
		}
	}
	return names
}

func outboxColumns(t *testing.T) (names []string) {
	table, _, _ := strings.Cut(read(t, "internal/outboxrelay/postgres.sql"), ");\n")
	for _, column := range captures(`(?m)^\s+([a-z_]+) `, table) {
		names = append(names, "leasemq_outbox."+column)
	}
	return names
}

// usedMetrics omits the metrics that only the reference lists.
func usedMetrics(t *testing.T) (names []string) {
	var users strings.Builder
	for _, path := range glob(t, "README.md", "docs/*.md") {
		users.WriteString(read(t, path))
	}
	must(t, filepath.WalkDir("deploy", func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.Type().IsRegular() && filepath.Ext(path) != ".go" {
			users.WriteString(read(t, path))
		}
		return err
	}))
	used := captures(`\b(leasemq_\w+)`, users.String())
	reference := read(t, "docs/reference/metrics.md") + read(t, "docs/reference/gateway.md")
	for _, name := range captures("(?m)^\\| `(leasemq_\\w+)`", reference) {
		for _, suffix := range []string{"", "_bucket", "_sum", "_count"} {
			if slices.Contains(used, name+suffix) {
				names = append(names, name)
			}
		}
	}
	return names
}
