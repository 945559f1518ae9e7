package logcheck

import (
	"errors"
	"go/scanner"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
)

// productStrings returns the string literals of the product, separated by NUL.
var productStrings = sync.OnceValues(func() (string, error) {
	root, err := moduleRoot()
	if err != nil {
		return "", err
	}

	var all strings.Builder
	err = fs.WalkDir(os.DirFS(root), ".", func(path string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case path == ".":
			return nil
		case entry.IsDir() && (path == "test" || path == "examples" || strings.HasPrefix(entry.Name(), ".")):
			return fs.SkipDir
		case !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go"):
			return nil
		}
		return appendStrings(&all, filepath.Join(root, path))
	})
	return all.String(), err
})

// appendStrings appends the string literals of a Go file, and joins those that the file concatenates.
func appendStrings(all *strings.Builder, path string) error {
	source, err := os.ReadFile(path)
	if err != nil {
		return err
	}

	var s scanner.Scanner
	s.Init(token.NewFileSet().AddFile(path, -1, len(source)), source, nil, 0)
	for inString := false; ; {
		_, kind, literal := s.Scan()
		switch {
		case kind == token.EOF:
			return nil
		case kind == token.STRING:
			text, err := strconv.Unquote(literal)
			if err != nil {
				return err
			}
			all.WriteString(text)
			inString = true
		case inString && kind != token.ADD:
			all.WriteByte(0)
			inString = false
		}
	}
}

// moduleRoot returns the nearest directory with a go.mod, beginning with the test's own.
func moduleRoot() (string, error) {
	dir, err := os.Getwd()
	if err != nil {
		return "", err
	}

	for ; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if _, err := os.Stat(filepath.Join(dir, "go.mod")); err == nil {
			return dir, nil
		}
	}
	return "", errors.New("the test does not run in the module's directory")
}
