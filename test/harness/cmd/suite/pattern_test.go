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
	const (
		skipped = "--- SKIP: TestA (0.00s)\n"
		parent  = "--- PASS: TestB (0.00s)\n"
		subtest = parent + "    --- PASS: TestB/x (0.00s)\n"
	)
	for _, c := range []struct {
		pattern, output string
		fails           bool
	}{
		{"", parent, false},
		{"/x", subtest, false},
		{"/x", parent, true},
		{"/x/y", subtest, true},
		{"TestA/x|TestB", parent, false},
	} {
		j := job{wanted: mustParse(t, c.pattern)}
		built := result{}
		if fails := matchedNoSubtest([]result{built, {job: j, output: skipped}, {job: j, output: c.output}}); fails != c.fails {
			t.Errorf("-run %q with the output %q fails: %t", c.pattern, c.output, fails)
		}
	}
}
