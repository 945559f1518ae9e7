package main

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"testing"
)

// A command that filled in a table.Outbox itself could omit a setting, and then disagree with the
// relay about the table. A literal may only name a database and a table.
func TestOnlySetupBuildsAnOutbox(t *testing.T) {
	inSetup := 0
	for _, p := range listPackages(t) {
		files := token.NewFileSet()
		for _, name := range p.GoFiles {
			file, err := parser.ParseFile(files, filepath.Join(p.Dir, name), nil, parser.SkipObjectResolution)
			if err != nil {
				t.Fatal(err)
			}

			for node := range ast.Preorder(file) {
				switch {
				case !buildsOutbox(node):
				case p.ImportPath == "walrelay/postgres/setup":
					inSetup++
				default:
					t.Errorf("%s builds a table.Outbox: use package postgres/setup", files.Position(node.Pos()))
				}
			}
		}
	}
	if inSetup != 2 {
		t.Fatalf("%d of the 2 places in package setup were recognised", inSetup)
	}
}

func buildsOutbox(node ast.Node) bool {
	switch node := node.(type) {
	case *ast.SelectorExpr:
		return types.ExprString(node) == "table.NewOutbox"
	case *ast.CompositeLit:
		if node.Type == nil || types.ExprString(node.Type) != "table.Outbox" {
			return false
		}
		for _, element := range node.Elts {
			field, keyed := element.(*ast.KeyValueExpr)
			if !keyed || types.ExprString(field.Key) != "Database" && types.ExprString(field.Key) != "Table" {
				return true
			}
		}
	}
	return false
}
