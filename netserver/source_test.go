package netserver

import (
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"slices"
	"strings"
	"testing"
)

// sources parses the files of the package that are not tests.
func sources(t *testing.T) map[string]*ast.File {
	t.Helper()
	entries, err := os.ReadDir(".")
	if err != nil {
		t.Fatal(err)
	}
	files := make(map[string]*ast.File)
	for _, e := range entries {
		if name := e.Name(); strings.HasSuffix(name, ".go") && !strings.HasSuffix(name, "_test.go") {
			f, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.SkipObjectResolution)
			if err != nil {
				t.Fatal(err)
			}
			files[name] = f
		}
	}
	return files
}

// Only the code that checks the dead flag may write to a connection. gnet's other methods are unsafe: a vector of more
// than 1,024 slices closes the connection, ReadFrom stalls it, and AsyncWrite bypasses the flag.
func TestOnlyTheSocketWrites(t *testing.T) {
	banned := []string{"Write", "Writev", "AsyncWrite", "AsyncWritev", "ReadFrom", "SendTo", "Flush", "WriteTo", "Wake"}
	var found []string
	for name, file := range sources(t) {
		ast.Inspect(file, func(n ast.Node) bool {
			call, ok := n.(*ast.CallExpr)
			if !ok {
				return true
			}
			sel, ok := call.Fun.(*ast.SelectorExpr)
			if !ok || !slices.Contains(banned, sel.Sel.Name) {
				return true
			}
			if on, ok := sel.X.(*ast.SelectorExpr); ok && on.Sel.Name == "handler" {
				return true // Handler.Flush
			}
			found = append(found, name+": "+sel.Sel.Name)
			return true
		})
	}
	slices.Sort(found)
	want := []string{
		"rawsocket.go: Write", "rawsocket.go: Write", // to the system, at once and later
		"socket.go: Write", "socket.go: Write", // to the system, and to gnet
		"socketpair.go: Write",              // to no connection, and no descriptor of gnet's
		"stream.go: Write", "tls.go: Write", // to a rawSocket
	}
	if !slices.Equal(found, want) {
		t.Errorf("calls that write: %q, want %q", found, want)
	}
}

// The dispatcher uses no gnet type, so that other drivers can run it.
func TestOnlyTheGlueKnowsGnet(t *testing.T) {
	var found []string
	for name, file := range sources(t) {
		for _, imp := range file.Imports {
			if strings.Contains(imp.Path.Value, "gnet") {
				found = append(found, name)
			}
		}
	}
	slices.Sort(found)
	if want := []string{"engine.go", "socket.go"}; !slices.Equal(found, want) {
		t.Errorf("gnet is imported by %q, want %q", found, want)
	}
}
