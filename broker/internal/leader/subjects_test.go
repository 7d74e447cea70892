package leader

import (
	"cmp"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// embeddingParts lists the types that embed *Leader, and so are one object with it. The list may only shrink. Give a
// new subject a package of its own, with an interface for what it needs, as waitlist and stalls have.
var embeddingParts = []string{
	"admin", "leases", "planner", "pops", "sessions", "subscriptions", "ticker", "unsentAnswers",
}

func TestNoFurtherTypeEmbedsTheLeader(t *testing.T) {
	found := embeddersOfLeader(parsePackage(t))
	for _, name := range found {
		if !slices.Contains(embeddingParts, name) {
			t.Errorf("%s embeds the leader; give it a package and an interface, as stalls has", name)
		}
	}
	for _, name := range embeddingParts {
		if !slices.Contains(found, name) {
			t.Errorf("%s no longer embeds the leader; remove it from embeddingParts", name)
		}
	}
}

func TestEveryKindOfEmbeddingIsFound(t *testing.T) {
	const source = `package leader
type Leader struct{ n int }
type first struct { *Leader }
type later struct { n int; *Leader }
type indirect struct { *first }
type alias = Leader
type aliased struct { *alias }
type adapter struct { ld *Leader }`
	fset := token.NewFileSet()
	file, err := parser.ParseFile(fset, "example.go", source, parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}
	got, want := embeddersOfLeader(fset, []*ast.File{file}), []string{"aliased", "first", "indirect", "later"}
	if !slices.Equal(got, want) {
		t.Errorf("found %v, want %v", got, want)
	}
}

// embeddersOfLeader returns the sorted names of the types that embed Leader, directly or through another type.
func embeddersOfLeader(fset *token.FileSet, files []*ast.File) (names []string) {
	pkg, _ := (&types.Config{Error: func(error) {}}).Check("leader", fset, files, nil)
	for _, name := range pkg.Scope().Names() {
		if x, ok := pkg.Scope().Lookup(name).(*types.TypeName); ok && embedsLeader(x.Type()) {
			names = append(names, name)
		}
	}
	return names
}

func embedsLeader(x types.Type) bool {
	s, ok := x.Underlying().(*types.Struct)
	return ok && slices.ContainsFunc(slices.Collect(s.Fields()), func(f *types.Var) bool {
		inner := types.Unalias(f.Type())
		if p, ok := inner.(*types.Pointer); ok {
			inner = types.Unalias(p.Elem())
		}
		return f.Embedded() && (localName(inner) == "Leader" || embedsLeader(inner))
	})
}

// parsePackage parses the files of this package, without its tests.
func parsePackage(t *testing.T) (*token.FileSet, []*ast.File) {
	paths, err := filepath.Glob("*.go")
	if err != nil {
		t.Fatal(err)
	}
	fset := token.NewFileSet()
	var files []*ast.File
	for _, path := range paths {
		if strings.HasSuffix(path, "_test.go") {
			continue
		}
		file, err := parser.ParseFile(fset, path, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		files = append(files, file)
	}
	return fset, files
}

func TestOnlyASubjectChangesItsState(t *testing.T) {
	fset, files := parsePackage(t)
	o := findOwners(fset, files)
	if got := o.owners["subState"]; got != "subscriptions" {
		t.Fatalf("the owner of subState is %q, want subscriptions", got)
	}
	for _, x := range o.foreignChanges(files) {
		t.Errorf("%s: %s changes %s; give %s a method, or move the field", fset.Position(x.pos), x.by, x.what, x.owner)
	}
}

func TestEveryKindOfForeignChangeIsFound(t *testing.T) {
	const source = `package leader
import "other"
type Leader struct { *other.Node; a a; b b; n int }
type row struct { n int }
func (r *row) bump() { r.n++ }
type a struct { *Leader; rows []row; set map[int]bool; n int; wheel other.Wheel }
func (x *a) own() { x.rows[0].n, x.n = 1, 2; x.rows[0].bump(); x.wheel.Cancel() }
type b struct { *Leader }
func (x *b) allowed() { x.a.own(); _ = x.a.rows[0].n; x.a.wheel.Next(); r := &x.a.rows[0]; _ = r.n }
func (x *b) forbidden() {
	x.a.n = 1
	x.a.rows[x.Slot].n++
	r := &x.a.rows[x.Slot]; r.n = 1
	delete(x.a.set, 1)
	x.a.rows[0].bump()
	x.a.wheel.Cancel()
	x.Use(&x.a.n)
	x.n = 1
}`
	fset := token.NewFileSet()
	file, err := parser.ParseFile(fset, "example.go", source, parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}
	files := []*ast.File{file}
	var lines []int
	for _, x := range findOwners(fset, files).foreignChanges(files) {
		lines = append(lines, fset.Position(x.pos).Line)
	}
	if want := []int{11, 12, 13, 14, 15, 16, 17, 18}; !slices.Equal(lines, want) {
		t.Errorf("changes were found in the lines %v, want %v", lines, want)
	}
}

var (
	// passedAround lists the types that have no owner, because they go from subject to subject with a request,
	// or are plain values.
	passedAround = []string{"Request", "Pop", "Conn", "Handler", "queueSet"}
	// readOnly lists the methods with pointer receivers, or of other packages, that change nothing.
	readOnly = []string{"Load", "Next", "Peek", "any"}
)

// ownership says to which subject each field of the package belongs.
type ownership struct {
	info   types.Info
	owners map[string]string       // by type name; a subject owns itself and the types of its fields
	fields map[types.Object]string // the owner of each field
}

// findOwners type-checks files without their imports, which is fast and resolves all fields that they declare.
func findOwners(fset *token.FileSet, files []*ast.File) *ownership {
	o := &ownership{owners: map[string]string{}, fields: map[types.Object]string{}}
	o.info.Uses, o.info.Defs = map[*ast.Ident]types.Object{}, map[*ast.Ident]types.Object{}
	pkg, _ := (&types.Config{Error: func(error) {}}).Check("leader", fset, files, &o.info)
	for _, name := range pkg.Scope().Names() {
		x := pkg.Scope().Lookup(name).Type()
		s, ok := x.Underlying().(*types.Struct)
		if ok && localName(x) == name && s.NumFields() > 0 && s.Field(0).Embedded() && s.Field(0).Name() == "Leader" {
			o.claim(x, name)
		}
	}
	o.claim(pkg.Scope().Lookup("Leader").Type(), "Leader")
	return o
}

// localName returns the name of x, or of the type that x points to, if the package declares that type.
func localName(x types.Type) string {
	if p, ok := x.(*types.Pointer); ok {
		x = p.Elem()
	}
	if named, ok := x.(*types.Named); ok && named.Obj().Pkg() != nil && named.Obj().Pkg().Path() == "leader" {
		return named.Obj().Name()
	}
	return ""
}

// claim makes a subject the owner of x and of the types that x contains, unless they have an owner.
func (o *ownership) claim(x types.Type, subject string) {
	if _, named := x.(*types.Named); named {
		name := localName(x)
		if name == "" || o.owners[name] != "" || slices.Contains(passedAround, name) || name == "Leader" && subject != name {
			return
		}
		o.owners[name] = subject
	}
	switch x := x.Underlying().(type) {
	case *types.Struct:
		for f := range x.Fields() {
			o.fields[f] = subject
			o.claim(f.Type(), subject)
		}
	case interface{ Elem() types.Type }:
		o.claim(x.Elem(), subject)
	}
}

// ownerOf returns the owner of the last field that e selects and that the package declares, or "" if it has none.
func (o *ownership) ownerOf(e ast.Expr) string {
	switch e := ast.Unparen(e).(type) {
	case *ast.SelectorExpr:
		if f := o.info.Uses[e.Sel]; f != nil && f.Pkg().Path() == "leader" {
			return o.fields[f]
		}
		return o.ownerOf(e.X)
	case *ast.IndexExpr:
		return o.ownerOf(e.X)
	case *ast.StarExpr:
		return o.ownerOf(e.X)
	}
	return ""
}

type foreignChange struct {
	pos             token.Pos
	by, what, owner string
}

// foreignChanges lists the places in which a method changes state that another subject owns.
func (o *ownership) foreignChanges(files []*ast.File) (list []foreignChange) {
	for _, file := range files {
		for _, decl := range file.Decls {
			f, ok := decl.(*ast.FuncDecl)
			if !ok {
				continue
			}
			subject, by := "Leader", f.Name.Name
			if recv := o.info.Defs[f.Name].(*types.Func).Signature().Recv(); recv != nil {
				subject, by = o.owners[localName(recv.Type())], fmt.Sprint(localName(recv.Type()), ".", by)
			} else if by != "Lead" && by != "init" {
				continue // it can change only what its caller passes to it
			}
			for n := range ast.Preorder(f) {
				for e, owner := range o.changedBy(n) {
					if owner != "" && owner != subject && subject != "" {
						list = append(list, foreignChange{e.Pos(), by, types.ExprString(e), owner})
					}
				}
			}
		}
	}
	return list
}

// changedBy returns the expressions that n may change, each with its owner.
func (o *ownership) changedBy(n ast.Node) map[ast.Expr]string {
	var changed []ast.Expr
	switch n := n.(type) {
	case *ast.AssignStmt:
		changed = n.Lhs
	case *ast.IncDecStmt:
		changed = []ast.Expr{n.X}
	case *ast.UnaryExpr: // a change through a pointer to a struct is found at the field that it names
		if x, ok := n.X.(*ast.SelectorExpr); ok && n.Op == token.AND {
			changed = []ast.Expr{x}
		}
	case *ast.CallExpr:
		if f, ok := n.Fun.(*ast.Ident); ok && slices.Contains([]string{"delete", "clear", "copy"}, f.Name) {
			changed = n.Args[:1]
		}
	case *ast.SelectorExpr:
		if owner := o.methodOwner(n); owner != "" {
			return map[ast.Expr]string{n: owner}
		}
	}
	owners := map[ast.Expr]string{}
	for _, e := range changed {
		owners[e] = o.ownerOf(e)
	}
	return owners
}

// methodOwner returns the subject whose state the method that n selects may change. It returns "" for the methods of
// subjects, which are the way to ask for a change, and for those of the Leader's fields.
func (o *ownership) methodOwner(n *ast.SelectorExpr) string {
	used := o.info.Uses[n.Sel]
	if _, field := used.(*types.Var); field || slices.Contains(readOnly, n.Sel.Name) {
		return ""
	}
	if used == nil || used.Pkg() == nil || used.Pkg().Path() != "leader" { // a field's type is of another package
		if owner := o.ownerOf(n.X); owner != "Leader" {
			return owner
		}
		return ""
	}
	recv := used.(*types.Func).Signature().Recv().Type()
	if _, pointer := recv.(*types.Pointer); pointer && o.owners[localName(recv)] != localName(recv) {
		return cmp.Or(o.owners[localName(recv)], o.ownerOf(n.X))
	}
	return ""
}
