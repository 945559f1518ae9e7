package deploy

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// testRollouts installs the release shop with its migration, starts a rollout whose pod never becomes
// ready, and rolls back. It sets the status of the pods in place of a kubelet.
func testRollouts(t *testing.T, cluster string) {
	install := fixture.Program(t, program(t, "helm"), []string{"HOME=" + t.TempDir(), "KUBECONFIG=" + cluster},
		"install", "shop", chart, "-f", exampleValues, "--set", "migration.enabled=true,env.RELAY_MODE=wal")
	harness.Retry(t, clusterLimit, func() error {
		if setPendingPods(t, cluster, "shop-migrate", `{"phase": "Succeeded"}`) == 0 {
			return fmt.Errorf("the migration has no pod: %s", install.Log())
		}
		return nil
	})
	if install.Code(t) != 0 {
		t.Fatalf("helm install: %s", install.Log())
	}
	harness.Retry(t, clusterLimit, func() error {
		setPendingPods(t, cluster, "shop", `{"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}`)
		return checkPods(t, cluster, "Running wal", "Running wal")
	})

	mustRun(t, cluster, "helm", "upgrade", "shop", chart, "-f", exampleValues, "--set", "env.RELAY_MODE=invalid")
	harness.Retry(t, clusterLimit, func() error { return checkPods(t, cluster, "Pending invalid", "Running wal", "Running wal") })

	mustRun(t, cluster, "helm", "rollback", "shop", "1")
	harness.Retry(t, clusterLimit, func() error { return checkPods(t, cluster, "Running wal", "Running wal") })
}

// setPendingPods sets the status of an application's pending pods, and returns their number.
func setPendingPods(t *testing.T, cluster, application, status string) int {
	pods := strings.Fields(mustRun(t, cluster, "kubectl", "get", "pods", "-o", "name",
		"--selector=app.kubernetes.io/name="+application, "--field-selector=status.phase=Pending"))
	for _, pod := range pods {
		mustRun(t, cluster, "kubectl", "patch", pod, "--subresource=status", "--type=merge", "-p", `{"status": `+status+`}`)
	}
	return len(pods)
}

// checkPods compares the relay's pods with want, which is sorted. A pod is described by its phase and
// by the RELAY_MODE in its own specification, which no later release can change.
func checkPods(t *testing.T, cluster string, want ...string) error {
	var pods struct{ Items []object }
	listed := mustRun(t, cluster, "kubectl", "get", "pods", "-o", "yaml", "--selector=app.kubernetes.io/name=shop")
	if err := yaml.Unmarshal([]byte(listed), &pods); err != nil {
		t.Fatal(err)
	}

	var got []string
	for _, pod := range pods.Items {
		container := at(pod, "spec", "containers", 0)
		if shared := at(container, "envFrom"); shared != nil {
			t.Fatalf("the pods of all revisions share the settings in %v", shared)
		}
		got = append(got, fmt.Sprint(at(pod, "status", "phase"), " ", variables(container)["RELAY_MODE"]))
	}
	if slices.Sort(got); !slices.Equal(got, want) {
		return fmt.Errorf("the pods are %q, want %q", got, want)
	}
	return nil
}
