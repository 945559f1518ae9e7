package deploy

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"walrelay/internal/localdev"
	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

func program(t *testing.T, name string) string {
	t.Helper()
	path, err := exec.LookPath(name)
	if err != nil {
		harness.Skip(t, t.Name(), name+" is not on PATH: .ci/install installs it")
	}
	return path
}

func write(t *testing.T, path, text string) string {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// startAPIServer starts etcd, kube-apiserver and the workload controllers on loopback, and returns the
// path of a kubeconfig. Pods are created and admitted, but there is no kubelet to run them.
func startAPIServer(t *testing.T) string {
	dir := t.TempDir()
	ports, err := localdev.FreePorts(3)
	if err != nil {
		t.Fatal(err)
	}

	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		t.Fatal(err)
	}

	keyFile := write(t, dir+"/key.pem", string(pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(key)})))
	token := rand.Text()
	client := fmt.Sprint("http://127.0.0.1:", ports[0])
	peer := fmt.Sprint("http://127.0.0.1:", ports[1])
	fixture.Program(t, program(t, "etcd"), nil, "--data-dir="+dir+"/etcd", "--unsafe-no-fsync",
		"--listen-client-urls="+client, "--advertise-client-urls="+client,
		"--listen-peer-urls="+peer, "--initial-advertise-peer-urls="+peer, "--initial-cluster=default="+peer)

	server := fixture.Program(t, program(t, "kube-apiserver"), nil, "--etcd-servers="+client, "--cert-dir="+dir,
		"--bind-address=127.0.0.1", "--advertise-address=127.0.0.1", fmt.Sprint("--secure-port=", ports[2]),
		"--endpoint-reconciler-type=none", "--service-cluster-ip-range=10.0.0.0/24", "--service-account-issuer=walrelay",
		"--service-account-key-file="+keyFile, "--service-account-signing-key-file="+keyFile,
		"--token-auth-file="+write(t, dir+"/tokens", token+",admin,1,system:masters\n"))

	kubeconfig := write(t, dir+"/kubeconfig", fmt.Sprintf(`
clusters: [{name: test, cluster: {server: "https://127.0.0.1:%d", certificate-authority: apiserver.crt}}]
users: [{name: test, user: {token: %q}}]
contexts: [{name: test, context: {cluster: test, user: test, namespace: shop}}]
current-context: test
`, ports[2], token))

	harness.Retry(t, clusterLimit, func() error {
		if !server.Running() {
			t.Fatal("kube-apiserver exited")
		}
		_, err := run(t, kubeconfig, "kubectl", "get", "--raw=/readyz")
		return err
	})

	fixture.Program(t, program(t, "kube-controller-manager"), nil, "--kubeconfig="+kubeconfig, "--secure-port=0", "--leader-elect=false",
		"--controllers=deployment,replicaset,job,serviceaccount")
	return kubeconfig
}

// clusterLimit bounds each wait for the API server or a controller.
const clusterLimit = 3 * time.Minute

// run returns the standard output of helm or kubectl. The environment is empty apart from
// kubeconfig, so that they cannot reach the developer's own cluster.
func run(t *testing.T, kubeconfig, name string, args ...string) (string, error) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), program(t, name), args...)
	cmd.Env = []string{"HOME=" + t.TempDir(), "KUBECONFIG=" + kubeconfig}
	out, err := cmd.Output()
	if exit, ok := err.(*exec.ExitError); ok {
		err = fmt.Errorf("%s %v: %w\n%s%s", name, args, err, out, exit.Stderr)
	}
	return string(out), err
}

func mustRun(t *testing.T, kubeconfig, name string, args ...string) string {
	t.Helper()
	out, err := run(t, kubeconfig, name, args...)
	if err != nil {
		t.Fatal(err)
	}
	return out
}
