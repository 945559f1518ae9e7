// Command mutants checks that the tests detect bugs. It applies each patch in patches/ to a copy of
// the working tree and runs the tests named in the patch's header.
//
// Those tests must pass without the patch. The run fails if a mutant survives, does not apply or
// does not build.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/signal"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"time"
)

func main() {
	only := flag.String("only", "", "regular expression: run the mutants whose names match")
	list := flag.Bool("list", false, "print the catalogue and run nothing")
	baseline := flag.Bool("baseline", true, "first check that the tests pass without a mutation")
	search := flag.Int("search", 0, "instead of each mutant's tests, run up to this many scenarios of make scenarios from a new seed")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, *only, *list, *baseline && *search == 0, *search); err != nil {
		fmt.Fprintln(os.Stderr, "mutants:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, only string, list, baseline bool, search int) error {
	pattern, err := regexp.Compile(only)
	if err != nil {
		return fmt.Errorf("-only: %w", err)
	}

	root, err := moduleRoot(ctx)
	if err != nil {
		return err
	}

	all, err := catalogue(os.DirFS(filepath.Join(root, "test", "mutants", "patches")))
	if err != nil {
		return err
	}

	var mutants []mutant
	for _, m := range all {
		if search > 0 {
			m.catches = []catch{searchFor(search)}
		}
		if pattern.MatchString(m.name) {
			mutants = append(mutants, m)
		}
	}
	if len(mutants) == 0 {
		return fmt.Errorf("no mutant matches %q", only)
	}
	if list {
		for _, m := range mutants {
			fmt.Printf("%-38s breaks %q: %s\n", m.name, m.breaks, m.bug)
		}
		return nil
	}

	began := time.Now()
	tree, err := copyTree(ctx, root, filepath.Join(root, ".cache", "mutants"))
	if err != nil {
		return err
	}
	if baseline {
		if err := checkBaseline(ctx, tree, mutants); err != nil {
			return err
		}
	}

	var bad []string
	for _, m := range mutants {
		fmt.Printf("%-38s ", m.name)
		line, err := tree.try(ctx, m)
		if ctx.Err() != nil {
			return errors.New("interrupted")
		}
		if err != nil {
			bad = append(bad, m.name)
			line = err.Error()
		}
		fmt.Println(line)
	}

	fmt.Printf("\n%d mutants, %d caught, in %v\n", len(mutants), len(mutants)-len(bad), time.Since(began).Round(time.Second))
	if len(bad) > 0 {
		return fmt.Errorf("not caught: %s (the test output is in %s)", strings.Join(bad, ", "), tree.logs)
	}
	return nil
}

// searchFor returns a run of generated scenarios, which measures what they find without the fixed ones.
func searchFor(scenarios int) catch {
	return catch{dir: simulationDir, name: "TestAllGenerators", timeout: time.Minute + time.Duration(scenarios)*time.Second,
		args: []string{fmt.Sprint("-sim.runs=", scenarios), fmt.Sprint("-sim.seed=", 1+rand.Uint32())}}
}

// checkBaseline verifies that every named test passes without any patch.
func checkBaseline(ctx context.Context, tree *tree, mutants []mutant) error {
	began := time.Now()
	seen := make(map[string]bool)
	for _, m := range mutants {
		for _, c := range m.catches {
			if seen[c.String()] {
				continue
			}

			seen[c.String()] = true
			binary, err := tree.build(ctx, c.dir)
			if err != nil {
				return err
			}

			o := tree.test(ctx, binary, c)
			if ctx.Err() != nil {
				return errors.New("interrupted")
			}
			if o.failed || o.empty {
				return fmt.Errorf("%s does not pass without a mutation:\n%s", c, o.output)
			}
		}
	}
	fmt.Printf("%d tests pass without a mutation (%v)\n\n", len(seen), time.Since(began).Round(time.Second))
	return nil
}

// try applies a mutant, requires all its tests to fail, and reverts it.
func (t *tree) try(ctx context.Context, m mutant) (line string, err error) {
	began := time.Now()
	if err := t.applyMutant(ctx, m); err != nil {
		return "", err
	}
	defer func() { err = errors.Join(err, t.restore(m)) }()

	var by []string
	var log strings.Builder
	defer func() {
		err = errors.Join(err, os.WriteFile(filepath.Join(t.logs, m.name+".log"), []byte(log.String()), 0o644))
	}()

	for _, c := range m.catches {
		binary, err := t.build(ctx, c.dir)
		if err != nil {
			return "", fmt.Errorf("NOT CAUGHT: %w", err)
		}

		o := t.test(ctx, binary, c)
		fmt.Fprintf(&log, "%s\n%s\n", c, o.output)
		if !o.failed {
			return "", fmt.Errorf("NOT CAUGHT by %s", c)
		}
		if o.timedOut() {
			return "", fmt.Errorf("INCONCLUSIVE: %s timed out after %v", c, c.timeout)
		}
		by = append(by, c.dir+" "+o.summary())
	}
	return fmt.Sprintf("caught in %4.1fs by %s", time.Since(began).Seconds(), strings.Join(by, " and ")), nil
}
