// Package apidiff guards the Go API: check.sh against removals, and this test against additions.
package apidiff

import (
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestExportsAreListed(t *testing.T) {
	text, err := os.ReadFile("exports.txt")
	if err != nil {
		t.Fatal(err)
	}

	var listed []string
	for line := range strings.Lines(string(text)) {
		if !strings.HasPrefix(line, "#") {
			listed = append(listed, strings.Fields(line)...)
		}
	}

	found := exports(t, "../..")
	for _, name := range found {
		if !slices.Contains(listed, name) {
			t.Errorf("%s is a new export: unexport it, move it to internal, or add it to exports.txt", name)
		}
	}

	for _, name := range listed {
		if !slices.Contains(found, name) {
			t.Errorf("%s is in exports.txt, but is not exported", name)
		}
	}
}

// exports returns the exported identifiers, methods and fields of the top-level packages.
func exports(t *testing.T, root string) (names []string) {
	paths, err := filepath.Glob(root + "/*/*.go")
	if err != nil {
		t.Fatal(err)
	}

	for _, path := range paths {
		dir := filepath.Base(filepath.Dir(path))
		if strings.HasSuffix(path, "_test.go") || dir == "test" || dir == "internal" || strings.HasPrefix(dir, ".") {
			continue
		}

		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		if file.Name.Name != "main" {
			names = append(names, declared(file)...)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

func declared(file *ast.File) (names []string) {
	add := func(path ...string) {
		if !slices.ContainsFunc(path, func(name string) bool { return !ast.IsExported(name) }) {
			names = append(names, file.Name.Name+"."+strings.Join(path, "."))
		}
	}

	ast.Inspect(file, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.File, *ast.GenDecl:
			return true
		case *ast.FuncDecl:
			if n.Recv == nil {
				add(n.Name.Name)
			} else {
				add(typeName(n.Recv.List[0].Type), n.Name.Name)
			}
		case *ast.ValueSpec:
			for _, name := range n.Names {
				add(name.Name)
			}
		case *ast.TypeSpec:
			add(n.Name.Name)
			for _, field := range members(n.Type) {
				for _, name := range field.Names {
					add(n.Name.Name, name.Name)
				}
				if field.Names == nil {
					add(n.Name.Name, typeName(field.Type))
				}
			}
		}
		return false
	})
	return names
}

func members(typ ast.Expr) []*ast.Field {
	switch typ := typ.(type) {
	case *ast.StructType:
		return typ.Fields.List
	case *ast.InterfaceType:
		return typ.Methods.List
	}
	return nil
}

// typeName returns the name of a receiver's or an embedded field's type.
func typeName(typ ast.Expr) string {
	switch typ := typ.(type) {
	case *ast.Ident:
		return typ.Name
	case *ast.SelectorExpr:
		return typ.Sel.Name
	case *ast.StarExpr:
		return typeName(typ.X)
	case *ast.IndexExpr:
		return typeName(typ.X)
	case *ast.IndexListExpr:
		return typeName(typ.X)
	}
	return ""
}
