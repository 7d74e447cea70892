package main

import (
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// body is a type that gets Append and Decode.
type body struct {
	typeName  string
	errorName string
	fields    []field
}

// field is a number, a bool, a byte array, a string or a list. Nested structs are replaced by their fields.
type field struct {
	path      string // the selector from the body or the list entry, such as ".Next.Queue"; empty for the entry itself
	errorName string
	typ       types.Type
	size      int     // the least number of encoded bytes; for a string, the width of its length
	limit     string  // a Go expression, or empty
	entry     []field // the layout of an entry if the field is a list

	text, optional, placeholder bool
}

// leastBytesOf returns the least encoded size of fields.
func leastBytesOf(fields []field) (n int) {
	for _, f := range fields {
		n += f.size
	}
	return n
}

// sourcePackage holds the types of a package and their directives.
type sourcePackage struct {
	scope      *types.Scope
	directives map[string]string // the joined lines, by the name of the type
	hasRecords bool              // the package is codec, and not protocol
}

func loadPackage(dir string) (*sourcePackage, error) {
	paths, err := filepath.Glob(filepath.Join(dir, "*.go"))
	if err != nil {
		return nil, err
	}
	positions, directives := token.NewFileSet(), map[string]string{}
	var files []*ast.File
	hasRecords := false
	for _, path := range paths {
		if strings.HasSuffix(path, "_test.go") || filepath.Base(path) == outputFile {
			continue
		}
		file, err := parser.ParseFile(positions, path, nil, parser.ParseComments)
		if err != nil {
			return nil, err
		}
		files = append(files, file)
		for _, decl := range file.Decls {
			if decl, ok := decl.(*ast.GenDecl); ok && decl.Tok == token.TYPE && decl.Doc != nil {
				for _, comment := range decl.Doc.List {
					word, line, _ := strings.Cut(comment.Text, " ")
					if word == "//wire:layout" || word == "//wire:record" {
						hasRecords = word == "//wire:record"
						directives[decl.Specs[0].(*ast.TypeSpec).Name.Name] += line + " "
					}
				}
			}
		}
	}
	// The package does not compile without its imports and the generated methods, but its structs need neither.
	config := types.Config{IgnoreFuncBodies: true, Error: func(error) {}}
	pkg, _ := config.Check("protocol", positions, files, nil)
	return &sourcePackage{pkg.Scope(), directives, hasRecords}, nil
}

var (
	// directiveParts matches the name of the body, the word snake_case, and the fields.
	directiveParts = regexp.MustCompile(`^(?:"([^"]+)" )?(snake_case )?(.*)`)
	wordOfName     = regexp.MustCompile(`[A-Z]+[a-z0-9]*`)
)

// bodies returns the bodies of the package, sorted by the names of their types.
func (p *sourcePackage) bodies() ([]body, error) {
	var bodies []body
	for _, typeName := range slices.Sorted(maps.Keys(p.directives)) {
		fields, err := p.structFields(p.scope.Lookup(typeName).Type(), "")
		if err != nil {
			return nil, err
		}
		if errorName := directiveParts.FindStringSubmatch(p.directives[typeName])[1]; errorName != "" || p.hasRecords {
			bodies = append(bodies, body{typeName, errorName, fields})
		}
	}
	return bodies, nil
}

// structFields returns the layout of a struct at the given path.
func (p *sourcePackage) structFields(typ types.Type, path string) ([]field, error) {
	name := typeName(typ)
	definition, isStruct := typ.Underlying().(*types.Struct)
	layout := strings.TrimSpace(p.directives[name])
	if isStruct && p.hasRecords && layout == "" {
		for v := range definition.Fields() {
			layout += v.Name() + " "
		}
	}
	if !isStruct || layout == "" {
		return nil, fmt.Errorf("%s must be a struct with a wire:layout directive", name)
	}
	unlisted := map[string]types.Type{}
	for v := range definition.Fields() {
		unlisted[v.Name()] = v.Type()
	}
	parts, separator := directiveParts.FindStringSubmatch(layout), " "
	if parts[2] != "" {
		separator = "_"
	}
	var fields []field
	for item := range strings.FieldsSeq(parts[3]) {
		fieldName, options, _ := strings.Cut(item, ":")
		if unlisted[fieldName] == nil {
			return nil, fmt.Errorf("the layout of %s lists %s twice, or the struct has no such field", name, fieldName)
		}
		f := field{path: path + "." + fieldName, errorName: errorName(fieldName, separator), typ: unlisted[fieldName]}
		delete(unlisted, fieldName)
		more, err := p.expandField(f, options, separator)
		if err != nil {
			return nil, fmt.Errorf("%s.%s: %w", name, fieldName, err)
		}
		fields = append(fields, more...)
	}
	if len(unlisted) > 0 {
		return nil, fmt.Errorf("the layout of %s omits %v", name, slices.Sorted(maps.Keys(unlisted)))
	}
	for i := 1; i < len(fields); i++ {
		if fields[i-1].optional && !fields[i].optional {
			return nil, fmt.Errorf("%s%s is required, but follows an optional field", name, fields[i].path)
		}
	}
	return fields, nil
}

// expandField applies the options to f. It returns f, or the fields of f if it is a struct.
func (p *sourcePackage) expandField(f field, options, separator string) ([]field, error) {
	// The options for strings go to value, which is the field itself or the entry of its list.
	value := &f
	slice, isList := f.typ.Underlying().(*types.Slice)
	if isList = isList && !isBytes(f.typ); isList {
		value = &field{errorName: f.errorName, typ: slice.Elem()}
	}
	value.size = leastBytes(value.typ)
	isShort := isString(value.typ) || isBytes(value.typ)
	_, isStruct := value.typ.Underlying().(*types.Struct)
	for option := range strings.FieldsFuncSeq(options, func(c rune) bool { return c == ',' }) {
		switch key, argument, _ := strings.Cut(option, "="); {
		case option == "medium" && isShort:
			value.size = 2
		case option == "long" && isBytes(value.typ):
			value.size = 4
		case option == "name" && isString(value.typ):
			value.limit = "MaxWireNameBytes"
		case option == "text" && isString(value.typ):
			value.text = true
		case key == "max" && argument != "" && (isList || isShort && value.size == 2):
			f.limit = argument
		case key == "as" && argument != "" && !isStruct:
			value.errorName = errorName(argument, separator)
		case (option == "optional" || option == "placeholder") && (isList || !isStruct):
			f.optional, f.placeholder = true, option == "placeholder"
		default:
			return nil, fmt.Errorf("the option %q is unknown, or does not apply here", option)
		}
	}

	fields := []field{*value}
	if isStruct {
		var err error
		if fields, err = p.structFields(value.typ, value.path); err != nil {
			return nil, err
		}
	} else if array, ok := value.typ.Underlying().(*types.Array); ok && array.Elem().String() == "uint64" {
		fields = nil
		for i := range array.Len() {
			fields = append(fields, field{path: fmt.Sprintf("%s[%d]", value.path, i), typ: array.Elem(), size: 8})
		}
	} else if value.size == 0 {
		return nil, fmt.Errorf("the type %s has no encoding", typeName(value.typ))
	}
	if !isList {
		return fields, nil
	}
	if slices.ContainsFunc(fields, func(f field) bool { return f.entry != nil || f.optional }) {
		return nil, errors.New("the entry of a list cannot have a list or an optional field")
	}
	f.entry = fields
	return []field{f}, nil
}

// leastBytes returns the least encoded size of a type without options, or 0 if it is not a primitive of the protocol.
func leastBytes(typ types.Type) int {
	if array, ok := typ.Underlying().(*types.Array); ok && types.Identical(array.Elem(), types.Typ[types.Byte]) {
		return int(array.Len())
	}
	if n := lengthBytesOfRecordStrings[typeName(typ)]; n > 0 {
		return n
	}
	return map[string]int{
		"bool": 1, "string": 1, "[]byte": 1, "uint8": 1, "uint16": 2, "uint32": 4, "int32": 4, "uint64": 8, "int64": 8,
	}[typ.Underlying().String()]
}

func isBool(typ types.Type) bool   { return typ.String() == "bool" }
func isString(typ types.Type) bool { return typ.String() == "string" }
func isBytes(typ types.Type) bool  { return typ.Underlying().String() == "[]byte" }

func isArray(typ types.Type) bool {
	_, ok := typ.Underlying().(*types.Array)
	return ok
}

// typeName returns the name of a type within its package.
func typeName(typ types.Type) string {
	return types.TypeString(typ, func(*types.Package) string { return "" })
}

// errorName turns a name such as ConsumerID into lower-case words.
func errorName(name, separator string) string {
	return strings.ToLower(strings.Join(wordOfName.FindAllString(name, -1), separator))
}
