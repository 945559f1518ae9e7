package platforms

import (
	"fmt"
	"strings"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

func TestPrimaryIsFoundAfterAStandby(t *testing.T) {
	t.Parallel()
	p := newPair(t, 0, nil, nil)
	replica := &harness.Database{Server: p.standby, Name: "postgres"}
	replica.Eventually(fixture.Within(t, fixture.Limit), t, "1", "SELECT count(*) FROM pg_database WHERE datname = '"+p.DB.Name+"'")

	primary := fmt.Sprint("127.0.0.1:", p.primary.Control().Port())
	standbyThen := func(second string) string {
		return fmt.Sprintf("postgresql://127.0.0.1:%d,%s/%s?user=postgres", p.standby.Control().Port(), second, p.DB.Name)
	}

	for i, text := range []string{standbyThen(primary), "jdbc:" + standbyThen(primary) + "&targetServerType=primary&loadBalanceHosts=true&connectTimeout=30"} {
		p.Setenv("DATABASE_URL", text)
		succeeds(t, p.Fixture, "migrate up")
		r := p.Relay(t).Ready(t)
		fixture.Commit(t, p.Writer(t), fixture.Order(fmt.Sprint(i)))
		p.Events(t, i+1)
		p.Settled(t)
		r.Stop(t)
	}

	t.Run("without a primary", func(t *testing.T) {
		down := harness.NewProxy(t)
		down.To(primary)
		down.Refuse()
		p.Setenv("DATABASE_URL", standbyThen(down.Addr()))
		if got := finding(t, p.Fixture, "primary"); !strings.Contains(got.Text, "read-only standby") {
			t.Errorf("doctor did not connect to the standby: %+v", got)
		}

		r := p.Relay(t)
		r.Await(t, "server is in standby mode")
		down.Resume()
		r.Ready(t).Stop(t)
	})

	t.Run("transaction pooler", func(t *testing.T) {
		p.Setenv("DATABASE_URL", standbyThen(harness.PgBouncer(t, primary, "transaction")))
		if got := finding(t, p.Fixture, "connection"); !strings.Contains(got.Text, "transaction mode") {
			t.Errorf("doctor reports %+v", got)
		}
	})
}
