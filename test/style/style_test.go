// Package style checks the rules of readability that the linters lack.
package style

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"unicode/utf8"
)

const maxColumns = 160

func TestGoFiles(t *testing.T) {
	err := filepath.WalkDir("../..", func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.IsDir() && path != "../.." && strings.HasPrefix(d.Name(), ".") {
			return filepath.SkipDir
		}
		if err == nil && strings.HasSuffix(path, ".go") {
			return check(t, path)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}

func check(t *testing.T, path string) error {
	source, err := os.ReadFile(path)
	if err != nil {
		return err
	}

	files := token.NewFileSet()
	file, err := parser.ParseFile(files, path, source, parser.SkipObjectResolution)
	if err != nil {
		return err
	}

	tagged := map[int]bool{}
	ast.Inspect(file, func(n ast.Node) bool {
		var init ast.Stmt
		switch n := n.(type) {
		case *ast.Field:
			if n.Tag != nil {
				tagged[files.Position(n.Tag.Pos()).Line] = true
			}
		case *ast.IfStmt:
			init = n.Init
		case *ast.SwitchStmt:
			init = n.Init
		case *ast.TypeSwitchStmt:
			init = n.Init
		}

		assignment, ok := init.(*ast.AssignStmt)
		if init != nil && (!ok || assignment.Tok != token.DEFINE) && !strings.HasSuffix(path, "_test.go") {
			t.Errorf("%s: move the statement out of the if or switch header", files.Position(init.Pos()))
		}
		return true
	})

	for i, line := range strings.Split(string(source), "\n") {
		if n := utf8.RuneCountInString(line); n > maxColumns && !tagged[i+1] {
			t.Errorf("%s:%d: the line has %d columns, more than %d", path, i+1, n, maxColumns)
		}
	}
	return nil
}
