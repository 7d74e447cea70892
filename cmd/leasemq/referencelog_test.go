package main

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// notOfTheBroker are the directories whose code does not write to the broker's log.
var notOfTheBroker = []string{
	"bench", "client", "cmd/leasemq-gateway", "deploy", "examples", "internal/gateway", "internal/testing/journaltest",
	"internal/outboxrelay", "internal/testing/testdb", "internal/work", "python", "top",
}

// inspectBrokerSource calls visit with every syntax node of the broker's source code, without tests.
func inspectBrokerSource(t *testing.T, visit func(ast.Node)) {
	t.Helper()
	err := filepath.WalkDir("../..", func(path string, entry fs.DirEntry, err error) error {
		name := strings.TrimPrefix(filepath.ToSlash(path), "../../")
		switch {
		case err != nil:
			return err
		case entry.IsDir() && path != "../.." && (name[0] == '.' || slices.Contains(notOfTheBroker, name)):
			return filepath.SkipDir
		case !strings.HasSuffix(name, ".go") || strings.HasSuffix(name, "_test.go"):
			return nil
		}
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		for node := range ast.Preorder(file) {
			visit(node)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

const ellipsis = "…"

// literalText returns the text of a string expression, with ellipsis for each part that is not a literal.
func literalText(node ast.Node) string {
	switch x := node.(type) {
	case *ast.BasicLit:
		if text, err := strconv.Unquote(x.Value); err == nil {
			return text
		}
	case *ast.BinaryExpr:
		return literalText(x.X) + literalText(x.Y)
	}
	return ellipsis
}

// attributeKeys returns the keys in the arguments of a slog call, which are key-value pairs or calls like slog.Int.
func attributeKeys(args []ast.Expr) (keys []string) {
	for i := 0; i < len(args); i++ {
		if key := literalText(args[i]); key != ellipsis {
			keys = append(keys, key)
			i++
		} else if call, ok := args[i].(*ast.CallExpr); ok && strings.HasPrefix(types.ExprString(call.Fun), "slog.") {
			keys = append(keys, literalText(call.Args[0]))
		}
	}
	return keys
}

func TestReferenceLogMessages(t *testing.T) {
	parallelUnlessUpdating(t)
	logCall := regexp.MustCompile(`(?:^|\.)[lL]og(?:ger)?(?:\(\))?\.(Error|Warn|Info)$`)
	rows := map[string]map[string]bool{"Error": {}, "Warn": {}, "Info": {}}
	inspectBrokerSource(t, func(node ast.Node) {
		call, ok := node.(*ast.CallExpr)
		if !ok || len(call.Args) == 0 {
			return
		}
		level, message := logCall.FindStringSubmatch(types.ExprString(call.Fun)), literalText(call.Args[0])
		if level != nil && message != ellipsis {
			rows[level[1]][markdownRow("`"+message+"`", strings.Join(attributeKeys(call.Args[1:]), ", "))] = true
		}
	})
	var tables []string
	for _, level := range []string{"Error", "Warn", "Info"} {
		if len(rows[level]) < 10 {
			t.Errorf("found only %d messages of the level %s", len(rows[level]), level)
		}
		tables = append(tables, "### "+strings.ToUpper(level)+"\n\n"+markdownHeader("Message", "Attributes")+
			strings.Join(slices.Sorted(maps.Keys(rows[level])), ""))
	}
	partUpToDate(t, "log-messages.md", "log messages", strings.Join(tables, "\n"))
}

// An operator searches the page for the text in the log, so each explained message must occur in the source code.
func TestReferenceExplainsRealLogMessages(t *testing.T) {
	parallelUnlessUpdating(t)
	var texts strings.Builder
	inspectBrokerSource(t, func(node ast.Node) {
		if text := literalText(node); text != ellipsis {
			texts.WriteString(text + "\n")
		}
	})
	explained, _, _ := strings.Cut(read(t, "../../docs/reference/log-messages.md"), "<!-- begin generated")
	rows := regexp.MustCompile("(?m)^\\| `([^`]+)` \\|").FindAllStringSubmatch(explained, -1)
	if len(rows) < 30 {
		t.Errorf("found only %d explained messages", len(rows))
	}
	for _, row := range rows {
		if !strings.Contains(texts.String(), row[1]) {
			t.Errorf("docs/reference/log-messages.md explains %q, which the broker does not log; edit that row", row[1])
		}
	}
}
