package install

import (
	"encoding/json"
	"maps"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"walrelay/test/harness"
)

const workflows = "../../.github/workflows"

type workflow struct {
	Permissions map[string]string
	Jobs        map[string]struct {
		Permissions map[string]string
		Uses        string
		Timeout     string `yaml:"timeout-minutes"`
		Container   struct{ Image string }
		With        struct{ Targets string }
		Steps       []struct{ ID, Uses, Run string }
	}
}

func readWorkflow(t *testing.T, name string) (w workflow) {
	t.Helper()
	if err := yaml.Unmarshal(read(t, filepath.Join(workflows, name)), &w); err != nil {
		t.Fatalf("%s: %v", name, err)
	}
	return w
}

func TestWorkflowsAreValid(t *testing.T) {
	harness.Only(t, harness.Packaging)
	if _, err := exec.LookPath("actionlint"); err != nil {
		harness.Skip(t, "the check of the workflows", "actionlint is not on PATH: .ci/install installs it")
	}
	// Without the flag, the result would depend on whether ShellCheck is installed.
	command(t, "../..", nil, "actionlint", "-shellcheck=")
}

func TestWorkflowsPinActionsAndLimitPermissionsAndTime(t *testing.T) {
	paths, err := filepath.Glob(workflows + "/*")
	if err != nil || len(paths) == 0 {
		t.Fatalf("no workflows: %v", err)
	}

	pinned := regexp.MustCompile(`@[0-9a-f]{40}$`)
	for _, path := range paths {
		name := filepath.Base(path)
		w := readWorkflow(t, name)
		if w.Permissions == nil || len(w.Permissions) > 0 {
			t.Errorf("%s must start from permissions: {}", name)
		}

		for id, job := range w.Jobs {
			want := map[string]string{"contents": "read"}
			if id == "release" {
				want = map[string]string{"contents": "write", "packages": "write"}
			}
			if !maps.Equal(job.Permissions, want) {
				t.Errorf("%s: job %s has the permissions %v, want %v", name, id, job.Permissions, want)
			}
			if job.Uses == "" && job.Timeout == "" {
				t.Errorf("%s: job %s has no time limit", name, id)
			}

			for _, s := range job.Steps {
				if s.Uses != "" && !pinned.MatchString(s.Uses) {
					t.Errorf("%s: %s is not pinned to a commit", name, s.Uses)
				}
			}
		}
	}
}

func TestWorkflowsRunEveryTarget(t *testing.T) {
	targets := func(name string) (all []string) {
		if err := json.Unmarshal([]byte(readWorkflow(t, name).Jobs["check"].With.Targets), &all); err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		for i := range all {
			all[i], _, _ = strings.Cut(all[i], " ")
		}
		return all
	}

	makefile := string(read(t, "../../Makefile"))
	push := targets("push.yml")
	for _, target := range append(targets("nightly.yml"), push...) {
		if !strings.Contains(makefile, "\n"+target+":") {
			t.Errorf("the Makefile has no target %s", target)
		}
	}

	_, suites, _ := strings.Cut(strings.ReplaceAll(makefile, "\\\n", ""), "\nTARGETS :=")
	suites, _, _ = strings.Cut(suites, "\n")
	if suites == "" {
		t.Fatal("the Makefile has no variable TARGETS")
	}

	for target := range strings.FieldsSeq(suites) {
		if target != "test-apicurio" && target != "test-frameworks" && !slices.Contains(push, target) { // CI leaves those to make test-all
			t.Errorf("push.yml does not run make %s", target)
		}
	}
}

func TestWorkflowsGoVersion(t *testing.T) {
	version := regexp.MustCompile(`(?m)^toolchain go(\S+)`).FindSubmatch(read(t, "../../go.mod"))[1]
	if image := readWorkflow(t, "make.yml").Jobs["make"].Container.Image; !strings.HasPrefix(image, "golang:"+string(version)+"-") {
		t.Errorf("make.yml runs in %s, but go.mod has the toolchain %s", image, version)
	}
}

// The runner evaluates hashFiles again after the job, as a user who cannot read what root has put into .cache.
func TestCacheKeysNameTheirFolders(t *testing.T) {
	var hashed []string
	for _, call := range regexp.MustCompile(`hashFiles\('([^)]*)'\)`).FindAllSubmatch(read(t, workflows+"/make.yml"), -1) {
		for pattern := range strings.SplitSeq(string(call[1]), "', '") {
			if strings.HasPrefix(pattern, "*") {
				t.Errorf("%s searches the whole checkout", pattern)
			}

			found, err := filepath.Glob("../../" + pattern)
			if err != nil || len(found) == 0 {
				t.Errorf("%s matches nothing (%v)", pattern, err)
			}
			hashed = append(hashed, found...)
		}
	}

	for pom := range strings.FieldsSeq(command(t, "../..", nil, "git", "ls-files", "*/pom.xml")) {
		if !slices.Contains(hashed, "../../"+pom) {
			t.Errorf("no cache key depends on %s", pom)
		}
	}
}
