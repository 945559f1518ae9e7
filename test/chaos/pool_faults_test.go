package chaos

import (
	"fmt"
	"math/rand/v2"
	"regexp"
	"strings"
	"testing"
)

// poolFault is one kind of failure or change in pool mode. run injects it and describes what it did,
// without waiting for the relays to recover.
type poolFault struct {
	kind string
	run  func(w *fleet, r *rand.Rand) string
}

// poolFaults creates as many tenants per round as it drops.
func poolFaults() []poolFault {
	return []poolFault{
		{"kill -9", func(w *fleet, _ *rand.Rand) string {
			i := w.busierReplica()
			w.replicas[i].Kill(w.t)
			w.restart(i)
			return fmt.Sprint("replica ", i)
		}},
		{"SIGTERM", func(w *fleet, _ *rand.Rand) string {
			i := w.busierReplica()
			w.stopReplica(i)
			w.restart(i)
			return fmt.Sprint("replica ", i)
		}},
		{"SQL backend terminated", func(w *fleet, r *rand.Rand) string {
			return w.terminateBackends(sqlClient + []string{"", " AND pid % 2 = 0"}[r.IntN(2)])
		}},
		{"walsender terminated", func(w *fleet, _ *rand.Rand) string { return w.terminateBackends(walsender) }},
		{"tenants created", func(w *fleet, _ *rand.Rand) string {
			a := w.anyName()
			b := w.anyName()
			w.createTenants(a, b)
			return a + " and " + b
		}},
		{"pooled tenant dropped", func(w *fleet, r *rand.Rand) string {
			all := w.enoughTenants()
			return w.dropTenant(all[1+r.IntN(len(all)-1)])
		}},
		// Its slot goes to a table that was pooled until then.
		{"streamed tenant dropped", func(w *fleet, _ *rand.Rand) string { return w.dropTenant(w.enoughTenants()[0]) }},
		{"tenant renamed", func(w *fleet, r *rand.Rand) string {
			all := w.tenants()
			from, to := w.renameTenant(all[r.IntN(len(all))])
			return from + " to " + to
		}},
		{"tenants swapped", func(w *fleet, r *rand.Rand) string {
			all := w.tenants()
			order := r.Perm(len(all))
			a, b := w.swapTenants(all[order[0]], all[order[1]])
			return a + " and " + b
		}},
	}
}

func (f *fleet) busierReplica() int {
	if f.pooledTables(1) > f.pooledTables(0) {
		return 1
	}
	return 0
}

// stopReplica sends SIGTERM, and checks the exit code. A scan can find a new tenant before its privileges are
// granted. That pipeline is failed until the next scan, and a relay with a failed pipeline exits with code 1.
func (f *fleet) stopReplica(i int) {
	replica := f.replicas[i]
	replica.Terminate(f.t)

	code := replica.Code(f.t)
	awaitedGrant := code == 1 && failedOnlyForPrivileges(replica.Log())
	if code != 0 && !awaitedGrant {
		f.t.Errorf("exit code %d after SIGTERM", code)
	}
}

// privilegeLine matches a missing privilege, and the heading of a list of problems. It is anchored because the
// next pipeline's error can follow a statement on the same line.
var privilegeLine = regexp.MustCompile(`(role \S+ lacks .*GRANT [^;]*;|\d+ problems:)("})?\n?$`)

// failedOnlyForPrivileges reports whether the log ends with a fatal error that lists nothing but missing privileges.
func failedOnlyForPrivileges(log string) bool {
	_, fatal, found := strings.Cut(log, "\nwalrelay: ")
	for line := range strings.Lines(fatal) {
		if !privilegeLine.MatchString(line) {
			return false
		}
	}
	return found
}

func TestOnlyMissingPrivilegesExplainTheExitCode(t *testing.T) {
	const (
		running = `{"level":"INFO","msg":"table discovered"}` + "\n"
		heading = "walrelay: pipeline t_1.outbox: 2 problems:\n"
		usage   = `{"level":"ERROR","msg":"role \"relay\" lacks USAGE on schema \"t_1\": GRANT USAGE ON SCHEMA t_1 TO relay;"}` + "\n"
		merged  = `{"level":"ERROR","msg":"role \"relay\" lacks USAGE: GRANT USAGE ON SCHEMA t_1 TO relay; pipeline t_2.outbox: aborted"}` + "\n"
		other   = `{"level":"ERROR","msg":"pipeline t_2.outbox: context deadline exceeded"}` + "\n"
	)

	for log, want := range map[string]bool{
		running + heading + usage + usage:         true,
		running + heading + usage + usage + other: false,
		running + heading + usage + merged:        false,
		running + "walrelay: aborted\n":           false,
		running + usage:                           false,
	} {
		if got := failedOnlyForPrivileges(log); got != want {
			t.Errorf("got %t, want %t for:\n%s", got, want, log)
		}
	}
}

// terminateBackends terminates the backends that match a pg_stat_activity condition.
func (f *fleet) terminateBackends(which string) string {
	return f.f.DB.Text(f.t, "SELECT count(pg_terminate_backend(pid)) || ' backends' FROM pg_stat_activity WHERE "+which)
}

// enoughTenants returns the tenants, after creating one if -chaos.only has selected only drops.
func (f *fleet) enoughTenants() []*tenant {
	if len(f.tenants()) < initialTenants/2 {
		f.createTenants(f.anyName())
	}
	return f.tenants()
}
