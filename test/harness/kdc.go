package harness

import (
	"fmt"
	"net"
	"os"
	program "os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"walrelay/internal/localdev"
	"walrelay/internal/localdev/child"
)

// Realm is the Kerberos realm of NewKDC.
const Realm = "WALRELAY.TEST"

// KDC is an MIT Kerberos server on 127.0.0.1, which is stopped when the test ends.
type KDC struct {
	Addr   string // host:port
	Config string // the krb5.conf for its clients

	dir, programs string
	environ       []string
}

// NewKDC creates Realm and starts its KDC. If MIT Kerberos is not installed, it returns nil and adds
// an entry to the NOT RUN list.
func NewKDC(t testing.TB) *KDC {
	t.Helper()
	return NewKDCFor(t, Realm)
}

// NewKDCFor is like NewKDC for another realm.
func NewKDCFor(t testing.TB, realm string) *KDC {
	t.Helper()
	path, err := program.LookPath("krb5kdc")
	if err == nil {
		path, err = filepath.EvalSymlinks(path)
	}
	if err != nil {
		Note("Kerberos", "it is not installed (Debian's packages krb5-kdc and krb5-admin-server)")
		return nil
	}

	ports, err := localdev.FreePorts(1)
	if err != nil {
		t.Fatal(err)
	}

	k := &KDC{Addr: net.JoinHostPort("127.0.0.1", strconv.Itoa(ports[0])), dir: t.TempDir(), programs: filepath.Dir(path)}
	k.Config = krb5Config(t, realm, k.Addr)

	// .ci/install unpacks the packages, so their libraries are found relative to the programs.
	libraries, _ := filepath.Glob(filepath.Join(k.programs, "../lib/*-linux-gnu")) // the patterns are valid
	more, _ := filepath.Glob(filepath.Join(k.programs, "../../lib/*-linux-gnu"))
	modules := ""
	for _, dir := range libraries {
		modules += "db_module_dir = " + filepath.Join(dir, "krb5/plugins/kdb") + "\n"
	}

	profile := filepath.Join(k.dir, "kdc.conf")
	write(t, profile, fmt.Appendf(nil, `[kdcdefaults]
kdc_listen = %[1]s
kdc_tcp_listen = %[1]s
[dbmodules]
%[2]s
[realms]
%[3]s = {
  database_name = %[4]s/principals
  key_stash_file = %[4]s/stash
}
`, k.Addr, modules, realm, k.dir))

	k.environ = append(os.Environ(), "KRB5_CONFIG="+k.Config, "KRB5_KDC_PROFILE="+profile, "LD_LIBRARY_PATH="+strings.Join(append(libraries, more...), ":"))
	k.run(t, "kdb5_util", "create", "-s", "-P", "master")
	k.start(t)
	return k
}

// Krb5Config writes a krb5.conf for Realm with the KDC at addr, and returns its path.
func Krb5Config(t testing.TB, addr string) string {
	t.Helper()
	return krb5Config(t, Realm, addr)
}

func krb5Config(t testing.TB, realm, addr string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "krb5.conf")
	write(t, path, fmt.Appendf(nil, "[libdefaults]\ndefault_realm = %s\ndns_lookup_kdc = false\n[realms]\n%[1]s = {\n  kdc = %s\n}\n", realm, addr))
	return path
}

func (k *KDC) command(name string, args ...string) *program.Cmd {
	cmd := program.Command(filepath.Join(k.programs, name), args...)
	cmd.Env = k.environ
	return cmd
}

func (k *KDC) run(t testing.TB, name string, args ...string) {
	t.Helper()
	if out, err := k.command(name, args...).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", name, err, out)
	}
}

func (k *KDC) start(t testing.TB) {
	t.Helper()
	cmd := k.command("krb5kdc", "-n")
	cmd.Stderr = os.Stderr
	process, err := child.Start(cmd, nil, syscall.SIGKILL)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = process.Kill() }) // it may have exited

	for deadline := time.Now().Add(time.Minute); ; time.Sleep(10 * time.Millisecond) {
		conn, err := net.Dial("tcp", k.Addr)
		if err == nil {
			conn.Close()
			return
		}
		if !process.Running() || time.Now().After(deadline) {
			t.Fatalf("the KDC does not answer: %v", err)
		}
	}
}

// Admin runs a command of kadmin, such as addprinc.
func (k *KDC) Admin(t testing.TB, command ...string) {
	t.Helper()
	k.run(t, "kadmin.local", append([]string{"-p", "admin"}, command...)...)
}

// Keytab gives a principal new keys, which invalidates its earlier keytabs, and returns their file.
// options are those of ktadd.
func (k *KDC) Keytab(t testing.TB, principal string, options ...string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "keytab")
	k.Admin(t, append(append([]string{"ktadd", "-k", path}, options...), principal)...)
	return path
}
