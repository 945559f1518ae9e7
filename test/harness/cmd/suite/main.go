// Suite runs one of the test suites (see harness.Suite) and prints progress. Run it from the root
// of the repository; arguments after "--" are passed to go test.
//
//	go run ./test/harness/cmd/suite -quick                # the tests of make test
//	go run ./test/harness/cmd/suite                       # the tests of make test-integration
//	go run ./test/harness/cmd/suite -name versions -list  # what make test-versions selects
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strconv"
	"strings"

	"walrelay/internal/app/localdev"
	"walrelay/test/harness"
)

func main() {
	name := flag.String("name", "", "suite to run; empty for all tests that belong to no suite")
	quick := flag.Bool("quick", false, "run the fixed selection of make test")
	simulated := flag.Bool("simulation", false, "run the simulation's tests that make test omits")
	list := flag.Bool("list", false, "print the selected tests instead of running them")
	flag.Parse()
	suite := harness.Suite(*name)
	selected, err := selectTests(suite)
	switch {
	case err != nil:
	case *list:
		for _, s := range selected {
			fmt.Println(s.path, strings.Join(s.tests, " "))
		}
	case *quick:
		err = runQuick(selected)
	case *simulated:
		err = runSimulation()
	case suite == "":
		err = runIntegration(selected)
	case suite == harness.Versions:
		err = runVersions(selected)
	default:
		err = goTest(selected, nil, harness.EnvSuites+"="+*name)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "suite:", err)
		os.Exit(1)
	}
}

// runVersions runs the tests once for each major in PG_VERSIONS, or by default for each supported
// major that make test-integration does not use. Tests that pin a major run in the first pass.
func runVersions(selected []selection) error {
	majors, err := harness.Majors(context.Background())
	if err != nil {
		return err
	}
	if os.Getenv(harness.EnvVersions) == "" {
		var others []int
		for _, r := range localdev.Releases() {
			if !slices.Contains(majors, r.Major) {
				others = append(others, r.Major)
			}
		}
		majors = others
	}
	var errs []error
	suites := string(harness.Versions)
	for _, major := range majors {
		fmt.Printf("PostgreSQL %d\n", major)
		if err := goTest(selected, nil, harness.EnvSuites+"="+suites, harness.EnvVersions+"="+strconv.Itoa(major)); err != nil {
			errs = append(errs, fmt.Errorf("PostgreSQL %d: %w", major, err))
		}
		suites = ""
	}
	return errors.Join(errs...)
}

// goTest runs the simulation separately, because it needs the build tag that makes franz-go's
// mutexes work in virtual time. All other tests use franz-go as it is released.
func goTest(selected []selection, flags []string, environ ...string) error {
	i := slices.IndexFunc(selected, func(s selection) bool { return s.path == simulation })
	if i < 0 {
		return goTestWithFlags(selected, flags, environ)
	}
	others := slices.Concat(selected[:i], selected[i+1:])
	return errors.Join(goTestWithFlags(others, flags, environ), goTestWithFlags(selected[i:i+1], append(flags, "-tags=synctests"), environ))
}

func goTestWithFlags(selected []selection, flags, environ []string) error {
	if len(selected) == 0 {
		return nil
	}
	fmt.Printf("testing %d packages, starting with %s\n", len(selected), selected[0].path)
	// Integration tests mostly wait for servers, so run two packages per core.
	args := []string{"test", "-json", "-count=1", "-vet=off", "-timeout=30m", "-p", strconv.Itoa(2 * runtime.NumCPU())}
	var tests []string
	for _, s := range selected {
		args, tests = append(args, s.path), append(tests, s.tests...)
	}
	if len(tests) > 0 {
		args = append(args, "-run", "^("+strings.Join(tests, "|")+")$")
	}
	cmd := exec.Command("go", slices.Concat(args, flags, flag.Args())...)
	cmd.Env, cmd.Stderr = append(os.Environ(), environ...), os.Stderr
	events, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	return errors.Join(report(os.Stdout, events, len(selected)), cmd.Wait())
}
