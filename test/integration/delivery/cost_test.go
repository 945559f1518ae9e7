package delivery

import (
	"strings"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// While events flow steadily, the number of statements depends on time and not on the event rate.
// The limits grow with the duration of the test, so a slow machine cannot exceed them.
func TestBusyRelayQueryRate(t *testing.T) {
	t.Parallel()
	s := harness.Fresh(t, harness.NoSync(), harness.Setting("log_statement", "all"), harness.Setting("log_line_prefix", "%n %a|"))
	f := fixture.New(t, fixture.On(s))
	r := f.Relay(t).Ready(t)
	w := f.Writer(t)
	fixture.Commit(t, w, fixture.Order("1"))
	f.Settled(t)

	startup := len(s.Statements(t, "walrelay"))
	f.DB.Exec(t, `DO $$ BEGIN FOR i IN 1..400 LOOP
		INSERT INTO outbox (aggregate_type, aggregate_id, event_type) VALUES ('Order', i, 'created');
		COMMIT;
		PERFORM pg_sleep(0.005);
	END LOOP; END $$`)
	f.Settled(t)
	all := s.Statements(t, "walrelay")[startup:]
	r.Stop(t)

	seconds := all[len(all)-1].At - all[0].At
	for tag, perSecond := range map[string]float64{"settle": 12.5, "move": 13.5, "slot-write": 1, "standbys": 1} {
		n := 0
		for _, statement := range all {
			if strings.Contains(statement.Text, "walrelay:"+tag+" ") {
				n++
			}
		}
		if n == 0 {
			t.Errorf("no statement has the tag %s", tag)
		}
		if float64(n) > perSecond*seconds+3 {
			t.Errorf("%d %s statements in %.1f s, want at most %v a second", n, tag, seconds, perSecond)
		}
	}
}
