// Command apidiff prints the Go names on which users may rely, each with its type, for the module in the current directory.
// Its argument is the path of documented.txt. check.sh compares the output for the latest release with that for the working tree.
package main

import (
	"fmt"
	"go/importer"
	"go/token"
	"go/types"
	"io"
	"log"
	"os"
	"os/exec"
	"path"
	"regexp"
	"strings"
)

const module = "walrelay/"

// stable lists the packages whose exports are all for users.
var stable = []string{"outbox", "inbox"}

var (
	qualifiedName = regexp.MustCompile(module + `[\w/]+\.\w+`)
	parameterName = regexp.MustCompile(`(\(|, )\w+ `)
)

func main() {
	log.SetFlags(0)
	list, err := os.ReadFile(os.Args[1])
	if err != nil {
		log.Fatal(err)
	}

	var names []string
	for line := range strings.Lines(string(list)) {
		if !strings.HasPrefix(line, "#") {
			names = append(names, strings.Fields(line)...)
		}
	}

	packages := importer.ForCompiler(token.NewFileSet(), "gc", compile)
	for _, name := range stable {
		names = append(names, exports(load(packages, name))...)
	}

	// A type goes by its documented name, which may be an alias of a type that has moved.
	documented := map[string]string{}
	for _, name := range names {
		if object, ok := lookup(packages, name).(*types.TypeName); ok {
			documented[qualifiedName.FindString(types.Unalias(object.Type()).String())] = name
		}
	}

	for _, name := range names {
		text := qualifiedName.ReplaceAllStringFunc(describe(lookup(packages, name)), func(typ string) string {
			if alias, ok := documented[typ]; ok {
				return alias
			}
			return path.Base(typ)
		})
		fmt.Println(name, parameterName.ReplaceAllString(text, "$1"))
	}
}

// compile returns the export data of a package.
func compile(importPath string) (io.ReadCloser, error) {
	list := exec.Command("go", "list", "-export", "-f", "{{.Export}}", importPath)
	list.Stderr = os.Stderr
	file, err := list.Output()
	if err != nil {
		return nil, err
	}
	return os.Open(strings.TrimSpace(string(file)))
}

func load(packages types.Importer, name string) *types.Package {
	pkg, err := packages.Import(module + name)
	if err != nil {
		log.Fatal(err)
	}
	return pkg
}

// exports returns the exported names of a package, with the fields and methods of its types.
func exports(pkg *types.Package) (names []string) {
	for _, name := range pkg.Scope().Names() {
		object := pkg.Scope().Lookup(name)
		if !object.Exported() {
			continue
		}

		names = append(names, pkg.Name()+"."+name)
		if _, ok := object.(*types.TypeName); !ok {
			continue
		}

		add := func(member types.Object) {
			if member.Exported() {
				names = append(names, pkg.Name()+"."+name+"."+member.Name())
			}
		}
		for method := range types.NewMethodSet(types.NewPointer(object.Type())).Methods() {
			add(method.Obj())
		}
		if structure, ok := object.Type().Underlying().(*types.Struct); ok {
			for field := range structure.Fields() {
				add(field)
			}
		}
	}
	return names
}

// lookup finds package.Name or package.Type.Member. A promoted field does not count, because a composite literal cannot name it.
func lookup(packages types.Importer, name string) types.Object {
	parts := strings.Split(name, ".")
	if _, err := os.Stat(parts[0]); err != nil {
		return nil // the release lacks the whole package
	}

	object := load(packages, parts[0]).Scope().Lookup(parts[1])
	if object == nil || len(parts) == 2 {
		return object
	}

	member, index, _ := types.LookupFieldOrMethod(object.Type(), true, nil, parts[2])
	if _, isField := member.(*types.Var); isField && len(index) > 1 {
		return nil
	}
	return member
}

func describe(object types.Object) string {
	switch object := object.(type) {
	case nil:
		return "missing"
	case *types.Const:
		return fmt.Sprint("const ", object.Type(), " = ", object.Val().ExactString())
	case *types.TypeName:
		if _, ok := object.Type().Underlying().(*types.Struct); ok {
			return "type struct" // its fields have their own lines, so that it may gain more
		}
		return "type " + object.Type().Underlying().String()
	}
	return object.Type().String()
}
