package main

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"walrelay/test/harness"
)

// selection is a package and the tests to run in it; none means all.
type selection struct {
	path  string
	tests []string
}

// slowest lists the slow packages in ascending order of duration. They start first, so that none is
// left running alone at the end.
var slowest = []string{"polling", "replay", "exactlyonce", "scenarios", "keep", "doctor", "pool", "shards", "rows",
	"faults", "takeover", "pipelines", "environment", "matrix", "deadletter", "handover"}

func rank(s selection) int {
	return slices.Index(slowest, strings.TrimPrefix(s.path, "walrelay/test/integration/"))
}

func selectTests(suite harness.Suite) ([]selection, error) {
	cmd := exec.Command("go", "list", "-f", "{{if or .TestGoFiles .XTestGoFiles}}{{.ImportPath}} {{.Dir}}{{end}}", "./...")
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("list packages: %w", err)
	}
	var selected []selection
	for line := range strings.Lines(string(out)) {
		importPath, dir, _ := strings.Cut(strings.TrimSpace(line), " ")
		s := selection{path: importPath}
		if suite != "" {
			s.tests, err = members(dir, suite)
			if err != nil {
				return nil, err
			}
			if len(s.tests) == 0 {
				continue
			}
		}
		selected = append(selected, s)
	}
	if len(selected) == 0 {
		return nil, fmt.Errorf("no test belongs to suite %q: see harness.Only", suite)
	}
	slices.SortStableFunc(selected, func(a, b selection) int {
		return rank(b) - rank(a)
	})
	return selected, nil
}

// members returns the tests in dir that refer to the suite, directly or through other declarations
// in the package's test files. Deriving this from the source means that no list can go stale.
// References are resolved by name, which may select a test too many.
func members(dir string, suite harness.Suite) ([]string, error) {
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
				if refersTo(n, suite) && !slices.Contains(reached, name) {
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
	pkg, ok := e.X.(*ast.Ident)
	return ok && pkg.Name == "harness" && strings.ToLower(e.Sel.Name) == string(suite)
}
