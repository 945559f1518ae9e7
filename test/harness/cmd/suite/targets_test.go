package main

import (
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const root = "../../../../"

func read(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(root + path)
	if err != nil {
		t.Fatal(err)
	}
	return strings.ReplaceAll(string(text), "\\\n", "")
}

func matches(pattern, text string) (all []string) {
	for _, m := range regexp.MustCompile(pattern).FindAllStringSubmatch(text, -1) {
		all = append(all, m[1])
	}
	return all
}

func testPlan(t *testing.T, o options) *plan {
	t.Helper()
	t.Chdir(root)
	packages, err := listPackages(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return &plan{options: o, packages: packages, major: 15, others: []int{14, 16, 17, 18, 19}}
}

func selectAll(t *testing.T, p *plan) []selection {
	t.Helper()
	selections, err := p.selections(append([]string{"quick"}, extended...))
	if err != nil {
		t.Fatal(err)
	}
	return selections
}

// CI runs make test and the targets in extended, so a suite or target that is missing there never runs.
func TestCIRunsEveryTarget(t *testing.T) {
	for _, target := range []string{"test", "test-extended"} {
		if !strings.Contains(read(t, ".ci/run"), "\nmake "+target+" ") {
			t.Errorf(".ci/run does not run make %s", target)
		}
	}

	suites := matches(`(?m)^\t\w+ +Suite = "(\w+)"`, read(t, "test/harness/suite.go"))
	if len(suites) == 0 {
		t.Fatal("no suite was found in test/harness/suite.go")
	}

	for _, name := range slices.Concat(suites, matches(`(?m)^test-(\w+):.*## `, read(t, "Makefile"))) {
		if !slices.Contains(extended, name) && !slices.Contains([]string{"fast", "all", "extended"}, name) {
			t.Errorf("%s is not in extended, so CI does not run it", name)
		}
	}
}

// The targets select from "go list ./...", which omits other modules and files with build tags.
func TestCIRunsEveryPackage(t *testing.T) {
	selections := selectAll(t, testPlan(t, options{ci: true}))
	files, err := exec.Command("git", "ls-files", "*_test.go").Output()
	if err != nil {
		t.Fatal(err)
	}

	for _, dir := range slices.Compact(matches(`(?m)^(.*)/[^/\n]*$`, string(files))) {
		inFull := func(s selection) bool {
			return s.pkg != nil && s.pkg.name() == dir && len(s.tests) == 0 && !(s.pkg.shortened && slices.Contains(s.flags, "-test.short"))
		}
		if !slices.ContainsFunc(selections, inFull) {
			t.Errorf("no target runs all tests in %s", dir)
		}
	}
}

func TestCILeavesAFixedList(t *testing.T) {
	p := testPlan(t, options{})
	all := selectAll(t, p)
	if len(p.omitted) > 0 {
		t.Errorf("make test-all omits %q", p.omitted)
	}

	p.ci = true
	inCI := selectAll(t, p)
	var left []string
	for _, s := range all {
		if !slices.ContainsFunc(inCI, func(c selection) bool { return c.target == s.target && c.variant == s.variant }) {
			left = append(left, strings.TrimSpace(s.target+" "+s.variant))
		}
	}

	want := []string{"chaos wal,exactly-once", "chaos polling,exactly-once", "chaos keep,exactly-once", "chaos messages,exactly-once",
		"chaos auto,exactly-once,kafka3", "apicurio", "frameworks", "versions postgres-16", "versions postgres-17", "versions postgres-18"}
	if left = slices.Compact(left); !slices.Equal(left, want) {
		t.Errorf("CI leaves %q, want %q", left, want)
	}

	for _, s := range inCI {
		for _, test := range s.except {
			elsewhere := func(other selection) bool { return other.pkg == s.pkg && slices.Contains(other.tests, test) }
			if !slices.ContainsFunc(inCI, elsewhere) {
				t.Errorf("CI never runs %s of %s", test, s.pkg.name())
			}
		}
	}

	for _, what := range []string{"PostgreSQL 15", "exactly-once", "Apicurio", "frameworks", "PostgreSQL 17", "releases before the latest",
		"TestOperatorActions", "packaging", "further PostgreSQL versions", "two thirds", "Kafka 2.8.1"} {
		if !strings.Contains(strings.Join(p.omitted, "\n"), what) {
			t.Errorf("CI does not report that it leaves %s: %q", what, p.omitted)
		}
	}
}

func TestOneMachineLeavesAFixedList(t *testing.T) {
	p := testPlan(t, options{ci: true})
	onGitHub := selectAll(t, p)
	p.oneMachine = true
	kept := selectAll(t, p)

	var left []string
	for _, s := range onGitHub {
		if !slices.ContainsFunc(kept, func(k selection) bool { return k.target == s.target && k.variant == s.variant }) {
			left = append(left, strings.TrimSpace(s.target+" "+s.variant))
		}
	}

	want := []string{"chaos wal,at-least-once", "chaos polling,at-least-once", "debezium", "packaging", "long", "examples"}
	if left = slices.Compact(left); !slices.Equal(left, want) {
		t.Errorf(".ci/run leaves %q, want %q", left, want)
	}
}

// Their writers do not slow down, so a relay that shares its processor with too many of them cannot catch up.
func TestLongUpgradesAreHeavy(t *testing.T) {
	selections, err := testPlan(t, options{}).selections([]string{"long"})
	if err != nil {
		t.Fatal(err)
	}

	i := slices.IndexFunc(selections, func(s selection) bool { return slices.Contains(s.tests, "TestSeventhRelease") })
	if i < 0 || !selections[i].heavy {
		t.Error("TestSeventhRelease is not selected as a heavy job")
	}
}

func TestChoose(t *testing.T) {
	all := []string{"TestA", "TestB", "TestC"}
	for _, c := range []struct {
		s       selection
		pattern string
		want    string
	}{
		{selection{}, "", "TestA TestB TestC"},
		{selection{except: []string{"TestB"}}, "", "TestA TestC"},
		{selection{passed: []string{"TestA", "TestOfAnotherSystem"}}, "", "TestB TestC"},
		{selection{tests: []string{"TestA", "TestB"}}, "B|C", "TestB"},
	} {
		if got, err := c.s.choose(all, mustParse(t, c.pattern)); err != nil || strings.Join(got, " ") != c.want {
			t.Errorf("got %v, %v; want %s", got, err, c.want)
		}
	}

	if _, err := (selection{pkg: &testPackage{}, tests: []string{"TestRenamed"}}).choose(all, nil); err == nil {
		t.Error("a test that does not exist was accepted")
	}
}

// If a long test hangs in CI, Go must print its goroutines before CI's own limit ends the run.
func TestLimitOfLongTests(t *testing.T) {
	p := testPlan(t, options{})
	for ci, want := range map[bool]string{true: "-test.timeout=20m0s", false: "-test.timeout=1h30m0s"} {
		p.ci = ci
		selections, err := p.selections([]string{"long"})
		if err != nil {
			t.Fatal(err)
		}
		if args := (job{selection: selections[0]}).arguments(); !slices.Contains(args, want) {
			t.Errorf("with ci=%t, %q lacks %s", ci, args, want)
		}
	}
}
