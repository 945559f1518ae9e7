package main

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// Each kind of SQL statement may appear in only one package, because a second implementation tends to
// omit a safety check. Migrations are exempt: they define the objects and take their own lock.
func TestSQLHasOneOwner(t *testing.T) {
	owners := map[string]*regexp.Regexp{
		"postgres/leader": regexp.MustCompile(`pg_(try_)?advisory_|locktype = 'advisory'`),
		"postgres/slot":   regexp.MustCompile(`(?i)drop_replication_slot`),
		"postgres/state": regexp.MustCompile(
			`(FROM|INTO|UPDATE|JOIN) \S*walrelay_state|'walrelay_state'|\b(until_lsn|pause_asked|paused_at)\b|\bshard (=|<|IN) |WHERE outbox =`),
		"postgres/deadletter": regexp.MustCompile(`\bletter_[a-z]`),
	}

	found := make(map[string]bool)
	for _, p := range listPackages(t) {
		name := strings.TrimPrefix(p.ImportPath, "walrelay/")
		if name == "migrations" || strings.HasPrefix(name, "test/") {
			continue
		}

		for position, text := range stringLiterals(t, p) {
			for owner, pattern := range owners {
				switch match := pattern.FindString(text); {
				case match == "":
				case strings.HasPrefix(name+"/", owner+"/"):
					found[owner] = true
				default:
					t.Errorf("%s: SQL with %q belongs in %s", position, match, owner)
				}
			}
		}
	}

	for owner, pattern := range owners {
		if !found[owner] {
			t.Errorf("nothing in %s matches %s: update the pattern", owner, pattern)
		}
	}
}

// SQL that follows prose in one string has bypassed postgres.ShowSQL, so it has no line of its own and may lack its semicolon.
func TestMessagesUseShowSQL(t *testing.T) {
	inProse := regexp.MustCompile(`^".*([a-z]:|\brun|\bor) \(?((?i:alter (table|publication|role|system)|grant \w+ on) [^…]|` +
		`(CREATE|DROP) [A-Z]+ [^a-z]|BEGIN; |UPDATE %|DELETE FROM |SELECT pg_)`)
	for _, p := range listPackages(t) {
		for position, text := range stringLiterals(t, p) {
			if !strings.HasPrefix(p.ImportPath, "walrelay/test/") && inProse.MatchString(text) {
				t.Errorf("%s: use postgres.ShowSQL in %s", position, text)
			}
		}
	}
}

func stringLiterals(t *testing.T, p goPackage) map[token.Position]string {
	t.Helper()
	files := token.NewFileSet()
	literals := make(map[token.Position]string)
	for _, name := range p.GoFiles {
		file, err := parser.ParseFile(files, filepath.Join(p.Dir, name), nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		for node := range ast.Preorder(file) {
			if literal, ok := node.(*ast.BasicLit); ok && literal.Kind == token.STRING {
				literals[files.Position(literal.Pos())] = literal.Value
			}
		}
	}
	return literals
}
