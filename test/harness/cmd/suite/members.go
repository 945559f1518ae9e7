package main

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path"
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

// callers returns the tests in dir that call a function of its test files.
func callers(dir, function string) ([]string, error) {
	refs, err := readReferences(dir)
	return refs.tests([]string{function}), err
}

// sameWithShort returns the tests in dir that do as much with -short as without. They neither ask for that flag,
// nor use a package below test, which might.
func sameWithShort(dir string) ([]string, error) {
	refs, err := readReferences(dir)
	if err != nil {
		return nil, err
	}

	var asking, helped []string
	for selector, user := range refs.selectors {
		if selector.Sel.Name == "Short" {
			asking = append(asking, user)
		}
		if pkg, ok := selector.X.(*ast.Ident); ok && refs.helpers[pkg.Name] {
			helped = append(helped, user)
		}
	}
	if slices.Contains(refs.tests(asking), "TestMain") {
		return nil, nil
	}

	affected := refs.tests(slices.Concat(asking, helped))
	all := refs.tests(slices.Clone(refs.declared))
	return slices.DeleteFunc(all, func(test string) bool { return slices.Contains(affected, test) }), nil
}

func testsThatReach(dir string, wanted func(*ast.SelectorExpr) bool) ([]string, error) {
	refs, err := readReferences(dir)
	if err != nil || len(refs.users["harness"])+len(refs.users["fixture"]) == 0 {
		return nil, err
	}

	var reached []string
	for selector, user := range refs.selectors {
		if wanted(selector) {
			reached = append(reached, user)
		}
	}
	return refs.tests(reached), nil
}

// references holds what the declarations in a package's test files refer to.
type references struct {
	declared  []string
	helpers   map[string]bool              // the names of the imported packages below test
	users     map[string][]string          // name to the declarations that refer to it
	selectors map[*ast.SelectorExpr]string // expression to its declaration
}

// tests returns the tests among the declarations and their users, direct or not.
func (r references) tests(reached []string) []string {
	for i := 0; i < len(reached); i++ {
		for _, user := range r.users[reached[i]] {
			if !slices.Contains(reached, user) {
				reached = append(reached, user)
			}
		}
	}

	slices.Sort(reached)
	return slices.DeleteFunc(slices.Compact(reached), func(name string) bool { return !strings.HasPrefix(name, "Test") })
}

func (r references) addImport(spec *ast.ImportSpec) {
	imported := strings.Trim(spec.Path.Value, `"`)
	if !strings.HasPrefix(imported, "walrelay/test/") {
		return
	}

	r.helpers[path.Base(imported)] = true
	if spec.Name != nil {
		r.helpers[spec.Name.Name] = true
	}
}

func readReferences(dir string) (references, error) {
	refs := references{helpers: map[string]bool{}, users: map[string][]string{}, selectors: map[*ast.SelectorExpr]string{}}
	files, err := filepath.Glob(filepath.Join(dir, "*_test.go"))
	if err != nil {
		return refs, err
	}

	scan := func(name string, declaration ast.Node) {
		refs.declared = append(refs.declared, name)
		ast.Inspect(declaration, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.Ident:
				refs.users[n.Name] = append(refs.users[n.Name], name)
			case *ast.SelectorExpr:
				refs.selectors[n] = name
			}
			return true
		})
	}

	for _, name := range files {
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.SkipObjectResolution)
		if err != nil {
			return refs, err
		}

		ast.Inspect(file, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.ImportSpec:
				refs.addImport(n)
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
	return refs, nil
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
