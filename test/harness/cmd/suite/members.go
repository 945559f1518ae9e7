package main

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"slices"
	"strings"

	"walrelay/test/harness"
)

// members returns the tests in dir that refer to the suite, directly or through other declarations
// in the package's test files. Deriving this from the source means that no list can go stale.
// References are resolved by name, which may select a test too many.
func members(dir string, suite harness.Suite) ([]string, error) {
	return testsThatReach(dir, func(e *ast.SelectorExpr) bool { return refersTo(e, suite) })
}

// pinned returns the version-sensitive tests that choose their version, or that run only in make test-versions.
func pinned(dir string) ([]string, error) {
	return testsThatReach(dir, func(e *ast.SelectorExpr) bool {
		return isHarness(e) && (e.Sel.Name == "Major" || e.Sel.Name == "Versions")
	})
}

func testsThatReach(dir string, wanted func(*ast.SelectorExpr) bool) ([]string, error) {
	files, err := filepath.Glob(filepath.Join(dir, "*_test.go"))
	if err != nil {
		return nil, err
	}

	users := map[string][]string{} // name to the declarations that refer to it
	var reached []string
	usesHarness := false
	scan := func(name string, declaration ast.Node) {
		ast.Inspect(declaration, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.Ident:
				users[n.Name] = append(users[n.Name], name)
				usesHarness = usesHarness || n.Name == "harness" || n.Name == "fixture"
			case *ast.SelectorExpr:
				if wanted(n) && !slices.Contains(reached, name) {
					reached = append(reached, name)
				}
			}
			return true
		})
	}

	for _, name := range files {
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.SkipObjectResolution)
		if err != nil {
			return nil, err
		}

		ast.Inspect(file, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.FuncDecl:
				scan(n.Name.Name, n)
			case *ast.ValueSpec:
				for _, variable := range n.Names {
					scan(variable.Name, n)
				}
			default:
				return true
			}
			return false
		})
	}

	for i := 0; i < len(reached); i++ {
		for _, user := range users[reached[i]] {
			if !slices.Contains(reached, user) {
				reached = append(reached, user)
			}
		}
	}
	slices.Sort(reached)
	return slices.DeleteFunc(reached, func(name string) bool { return !usesHarness || !strings.HasPrefix(name, "Test") }), nil
}

// refersTo reports whether e names the suite. A test that chooses or inspects the server's major
// version is version-sensitive without naming the suite.
func refersTo(e *ast.SelectorExpr, suite harness.Suite) bool {
	if suite == harness.Versions && slices.Contains([]string{"EachVersion", "Major", "Majors"}, e.Sel.Name) {
		return true
	}
	return isHarness(e) && strings.ToLower(e.Sel.Name) == string(suite)
}

func isHarness(e *ast.SelectorExpr) bool {
	pkg, ok := e.X.(*ast.Ident)
	return ok && pkg.Name == "harness"
}
