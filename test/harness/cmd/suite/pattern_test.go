package main

import (
	"slices"
	"strings"
	"testing"
)

func mustParse(t *testing.T, text string) pattern {
	t.Helper()
	p, err := parsePattern(text)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func TestPatternOfAJob(t *testing.T) {
	for text, want := range map[string]string{
		"":                 "^(TestA|TestB)$",
		"A|Other":          "^(TestA)$",
		"/x":               "^(TestA|TestB)$/x",
		"TestA/x/y":        "^(TestA)$/x/y",
		"TestA/x|TestB":    "^(TestA)$/x|^(TestB)$",
		"TestA|TestB/x":    "^(TestA)$|^(TestB)$/x",
		"Test(A|B)/(x|y)":  "^(TestA|TestB)$/(x|y)",
		"Test[(/|A]/x|B":   "^(TestA)$/x|^(TestB)$",
		`TestA/x\|y|Other`: `^(TestA)$/x\|y`,
	} {
		j := job{selection: selection{pkg: &testPackage{}, tests: []string{"TestA", "TestB"}}, wanted: mustParse(t, text)}
		if args := j.arguments(); !slices.Contains(args, "-test.run="+want) {
			t.Errorf("-run %q gives %q, want %s", text, args, want)
		}
	}

	for _, text := range []string{"Test(", "TestA/x(", "TestA|*"} {
		if _, err := parsePattern(text); err == nil {
			t.Errorf("-run %q was accepted", text)
		}
	}
}

func TestOnlyMatchingPackagesAreBuilt(t *testing.T) {
	const main = "func TestMain(m *testing.M) {}\n"
	a := &testPackage{declared: declaredTests([]byte(main + "func TestA(t *testing.T) {}\n// func TestOld(t *testing.T) {}\nfunc ExampleA() {}\n"))}
	b := &testPackage{declared: declaredTests([]byte(main + "func TestB(t *testing.T) {}\nfunc TestC(t *testing.T) {}\nfunc TestD(t *testing.T) {}\n"))}
	selections := []selection{
		{target: "lint"},
		{target: "a", pkg: a},
		{target: "b", pkg: b, except: []string{"TestC", "TestD"}},
		{target: "c", pkg: b, tests: []string{"TestC"}},
	}

	for text, want := range map[string]string{
		"":              "lint a b c",
		"/x":            "a b c",
		"ExampleA":      "a",
		"TestC":         "c",
		"TestA|TestB":   "a b",
		"TestA/x|TestB": "a b",
		"TestA/TestB":   "a",
		"TestD":         "",
		"TestMain":      "",
		"TestOld":       "",
	} {
		kept, err := declaring(selections, mustParse(t, text))
		var got []string
		for _, s := range kept {
			got = append(got, s.target)
		}
		if strings.Join(got, " ") != want || (err != nil) != (want == "") {
			t.Errorf("-run %q keeps %q with the error %v, want %q", text, got, err, want)
		}
	}
}

func TestPatternThatMatchesNoSubtestFails(t *testing.T) {
	j := job{selection: selection{pkg: &testPackage{}}}
	built := result{}
	empty := result{job: j, output: "--- PASS: TestA (0.00s)\ntesting: warning: no tests to run\nPASS\n"}
	ran := result{job: j, output: "--- PASS: TestB (0.00s)\n    --- PASS: TestB/x (0.00s)\nPASS\n"}

	if !matchedNoSubtest([]result{built, empty, empty}) {
		t.Error("a run without any subtest was accepted")
	}
	if matchedNoSubtest([]result{built, empty, ran}) || matchedNoSubtest([]result{built}) {
		t.Error("a run with a subtest, or of commands only, was refused")
	}
}
