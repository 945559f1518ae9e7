package slot

import (
	"slices"
	"strings"

	"walrelay/postgres"
	"walrelay/postgres/pgbugs"
)

// Alteration builds the SQL and the advice for changing a publication, so that the stream does not keep the old
// definition; see pgbugs.StalePublication. On a release with the fix, it adds nothing.
type Alteration struct {
	Version int    // server_version_num
	Table   string // the outbox, quoted
	unread  bool   // the publication has no slot, so no stream can have its old definition
}

// Alteration returns an Alteration of the manager's publication.
func (m *Manager) Alteration(status Status, version int) Alteration {
	return Alteration{Version: version, Table: m.Outbox.Table.SQL(), unread: !status.Slot}
}

func (a Alteration) atRisk() bool { return !a.unread && pgbugs.StalePublication.Affects(a.Version) }

// Locks returns the statements that must precede ADD TABLE or SET TABLE in the same transaction.
func (a Alteration) Locks() []string {
	if !a.atRisk() {
		return nil
	}
	return postgres.LockOutWritersSQL(a.Table)
}

// ShowTables is postgres.ShowSQL for statements that change the publication's tables in one transaction.
func (a Alteration) ShowTables(statements ...string) string {
	all := slices.Concat(a.Locks(), statements)
	if len(all) == 1 {
		return postgres.ShowSQL("%s", all[0])
	}

	shown := postgres.ShowSQL("BEGIN; %s; COMMIT", strings.Join(all, "; "))
	if a.atRisk() {
		return shown + "(repeat that after a lock timeout) "
	}
	return shown
}

// ShowDefinition is postgres.ShowSQL for a statement that changes the publication's options, or creates it again.
func (a Alteration) ShowDefinition(statement string) string {
	shown := postgres.ShowSQL("%s", statement)
	if !a.atRisk() {
		return shown
	}

	return pgbugs.UpgradeAdvice(a.Version) + " first, or stop all writers of the database for this change, because " + pgbugs.Name(a.Version) +
		" can keep streaming with the old definition if any transaction is open; then run:" + shown
}
