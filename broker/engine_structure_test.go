package broker

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/query"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/mmaplog"
)

// TestQueriesCannotAppend follows every exported field and method that package query can use.
func TestQueriesCannotAppend(t *testing.T) {
	forbidden := []reflect.Type{
		reflect.TypeFor[journal.Tx](), reflect.TypeFor[journal.Journal](), reflect.TypeFor[mmaplog.Log](), reflect.TypeFor[node.Node](),
	}
	seen := map[reflect.Type]bool{}
	var follow func(x reflect.Type, path string)
	follow = func(x reflect.Type, path string) {
		if slices.Contains(forbidden, x) {
			t.Errorf("%s is a %v", path, x)
			return
		}
		if seen[x] {
			return
		}
		seen[x] = true
		for m := range x.Methods() {
			follow(m.Type, path+"."+m.Name)
		}
		switch x.Kind() {
		case reflect.Pointer, reflect.Slice, reflect.Array, reflect.Map:
			follow(x.Elem(), path)
		case reflect.Func:
			for result := range x.Outs() {
				follow(result, path+"()")
			}
		case reflect.Struct:
			for f := range x.Fields() {
				if f.IsExported() {
					follow(f.Type, path+"."+f.Name)
					follow(reflect.PointerTo(f.Type), path+"."+f.Name)
				}
			}
		}
	}
	follow(reflect.TypeFor[*query.Queries](), "Queries")
	if !seen[reflect.TypeFor[state.State]()] {
		t.Error("the search did not even reach the state")
	}
}

// Only journal.Tx.Write may claim space in the log's buffer, because it also checks the disk and the format.
func TestOnlyWriteClaimsBufferSpace(t *testing.T) {
	callers := map[string]bool{}
	for _, dir := range []string{"internal/*", "internal/*/*", "../internal/storage/journal", "../internal/storage/retention", "../internal/storage/scheduler"} {
		files, err := filepath.Glob(dir + "/*.go")
		if err != nil || len(files) == 0 {
			t.Fatalf("%s has no files: %v", dir, err)
		}
		for _, path := range files {
			if strings.HasSuffix(path, "_test.go") {
				continue
			}
			file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
			if err != nil {
				t.Fatal(err)
			}
			for n := range ast.Preorder(file) {
				if call, ok := n.(*ast.CallExpr); ok {
					f, ok := call.Fun.(*ast.SelectorExpr)
					if ok && slices.Contains([]string{"Claim", "ClaimMore", "Deciding"}, f.Sel.Name) {
						callers[filepath.ToSlash(path)] = true
					}
				}
			}
		}
	}
	if len(callers) != 1 || !callers["../internal/storage/journal/write.go"] {
		t.Errorf("buffer space is claimed in %v, want only internal/storage/journal/write.go", callers)
	}
}

func TestDecisionsKnowNoConnections(t *testing.T) {
	for _, pkg := range []string{"leader", "leader/*", "query", "node"} {
		files, err := filepath.Glob("internal/" + pkg + "/*.go")
		if err != nil || len(files) == 0 {
			t.Fatalf("package %s has no files: %v", pkg, err)
		}
		for _, path := range files {
			file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.ImportsOnly)
			if err != nil {
				t.Fatal(err)
			}
			for _, x := range file.Imports {
				if name := x.Path.Value; strings.Contains(name, "/netserver") || strings.Contains(name, "/internal/front") {
					t.Errorf("%s imports %s", path, name)
				}
			}
		}
	}
}
