package api

import (
	"fmt"
	"go/importer"
	"go/token"
	"go/types"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/leasemq/leasemq/internal/testing/testsize"
)

const module = "github.com/leasemq/leasemq"

// promised has the promised names of each package. A nil list stands for all exported names. The name of a type includes its
// fields, but not its methods. COVERED in .ci/apidiff has the same names.
var promised = map[string][]string{
	"": {"Version"},

	"/client": nil, "/client/clienttest": nil, "/client/outbox": nil, "/client/step": nil, "/client/task": nil,
	"/client/task/tasktest": nil, "/broker/embedded": nil,

	"/broker": {
		"Open", "Options", "Limits", "Retention", "Clock", "AutoWatermark", "NoWatermark",
		"FlushPolicy", "SyncAlways", "SyncInterval", "SyncNever", "IOMode", "IOAuto", "IOMapped", "IOStaged",
		"Engine.Close", "Engine.Err", "Engine.Failed",
	},
	"/broker/brokertest": {"Start", "New", "NewClock", "Server.Dial", "Server.Close", "Server.CutAll", "Server.Drain"},
}

// loadPackages reads the types of the promised packages from the compiler's output.
var loadPackages = sync.OnceValues(func() (map[string]*types.Package, error) {
	list := exec.Command("go", "list", "-export", "-deps", "-f", "{{.ImportPath}}={{.Export}}")
	for path := range promised {
		list.Args = append(list.Args, module+path)
	}
	list.Stderr = os.Stderr
	output, err := list.Output()
	if err != nil {
		return nil, fmt.Errorf("go list: %w", err)
	}
	files := map[string]string{}
	for line := range strings.Lines(string(output)) {
		path, file, _ := strings.Cut(strings.TrimSpace(line), "=")
		files[path] = file
	}
	compiled := importer.ForCompiler(token.NewFileSet(), "gc", func(path string) (io.ReadCloser, error) { return os.Open(files[path]) })
	packages := map[string]*types.Package{}
	for path := range promised {
		if packages[path], err = compiled.Import(module + path); err != nil {
			return nil, err
		}
	}
	return packages, nil
})

// declaration is an exported name of a package, or a field or a method, which is named as in "Client.Close".
type declaration struct {
	name, text string
	object     types.Object
}

func declarationsOf(t *testing.T, path string) (list []declaration) {
	testsize.NeedPrograms(t, "go")
	packages, err := loadPackages()
	must(t, err)
	pkg := packages[path]
	qualify := func(other *types.Package) string {
		if other == pkg {
			return ""
		}
		return strings.TrimPrefix(other.Path(), module+"/")
	}
	for _, name := range pkg.Scope().Names() {
		object := pkg.Scope().Lookup(name)
		if !object.Exported() {
			continue
		}
		text := types.ObjectString(object, qualify)
		if _, isType := object.(*types.TypeName); isType {
			text, _, _ = strings.Cut(text, "{") // the members follow on their own lines
			for _, member := range membersOf(object.Type()) {
				list = append(list, declaration{name + "." + member.Name(), types.TypeString(member.Type(), qualify), member})
			}
		}
		_, text, _ = strings.Cut(text, " ")
		list = append(list, declaration{name, strings.TrimSpace(strings.TrimPrefix(text, name)), object})
	}
	return list
}

// membersOf returns the exported fields and methods of a type.
func membersOf(of types.Type) (members []types.Object) {
	if fields, ok := of.Underlying().(*types.Struct); ok {
		for field := range fields.Fields() {
			members = append(members, field)
			if field.Embedded() {
				members = append(members, promotedFields(of, field)...)
			}
		}
	}
	if !types.IsInterface(of) {
		of = types.NewPointer(of)
	}
	for method := range types.NewMethodSet(of).Methods() {
		members = append(members, method.Obj())
	}
	return slices.DeleteFunc(members, func(member types.Object) bool { return !member.Exported() })
}

// promotedFields returns the fields that a struct gets from one of its embedded fields.
func promotedFields(of types.Type, embedded *types.Var) (promoted []types.Object) {
	if fields, ok := embedded.Type().Underlying().(*types.Struct); ok {
		for field := range fields.Fields() {
			if found, _, _ := types.LookupFieldOrMethod(of, true, nil, field.Name()); found == field {
				promoted = append(promoted, field)
			}
		}
	}
	return promoted
}

func goNames(t *testing.T) (lines []string) {
	for path, names := range promised {
		for _, d := range declarationsOf(t, path) {
			owner, _, _ := strings.Cut(d.name, ".")
			_, isField := d.object.(*types.Var)
			if path == "/broker" && d.name == "Options.Internal" {
				continue
			}
			if names == nil || slices.Contains(names, d.name) || isField && slices.Contains(names, owner) {
				lines = append(lines, fmt.Sprintf("%s.%s %s", filepath.Base(module+path), d.name, d.text))
			}
		}
	}
	return lines
}

// A program that uses the client must need no package whose names can change.
func TestTheClientHasNoWireTypesInItsAPI(t *testing.T) {
	unpromised := regexp.MustCompile(`\b(protocol|codec|client/admin|(\w+/)*internal(/\w+)+)\.\w+`)
	for path := range promised {
		if !strings.HasPrefix(path, "/client") {
			continue
		}
		for _, d := range declarationsOf(t, path) {
			if foreign := unpromised.FindString(d.text); foreign != "" {
				t.Errorf("%s.%s needs %s", path[1:], d.name, foreign)
			}
		}
	}
}

func TestTheReferenceExplainsEveryNameOfTheClient(t *testing.T) {
	const path = "docs/reference/go-client.md"
	page, _, _ := strings.Cut(read(t, path), "\n## Package admin")
	explained, declared := captures("`([A-Z][\\w.]*)`", page), []string{}
	for _, d := range declarationsOf(t, "/client") {
		name := strings.TrimPrefix(d.name, "Client.")
		declared = append(declared, name)
		named, _ := d.object.Type().(*types.Named)
		_, isConstant := d.object.(*types.Const)
		isValueOfOwnType := isConstant && named != nil && named.Obj().Pkg() == d.object.Pkg()
		if !strings.Contains(name, ".") && !isValueOfOwnType && !slices.Contains(explained, name) {
			t.Errorf("%s does not explain %s", path, d.name)
		}
	}
	for _, name := range without(explained, declared) {
		t.Errorf("%s explains %s, which does not exist", path, name)
	}
}
