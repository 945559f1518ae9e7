// Package pgbugs lists the bugs in logical decoding that minor releases of PostgreSQL have fixed, according to its
// release notes. A version is a server_version_num, such as 160008. Users may not rely on this package.
package pgbugs

import "fmt"

// A Bug can lose changes or stop logical decoding.
type Bug struct {
	What        string // its effect, and the operation that it affects
	Loses       Events // those that it can lose for good
	HarmsServer bool   // it can crash the server or exhaust its memory

	introduced map[int]int // the first affected minor version of each major; 0 if absent
	fixed      map[int]int // the first minor version with the fix; majors without an entry are not affected
}

// Events is a set of kinds of events that the relay cannot publish from the table after the stream has missed them.
type Events uint8

const (
	UnscannedRows Events = 1 << iota // rows that no reconciliation scan finds
	Messages                         // logical messages
)

// The minor versions that were released together, by major version.
var (
	august2024   = map[int]int{14: 13, 15: 8, 16: 4}
	november2024 = map[int]int{14: 15, 15: 10, 16: 6, 17: 2}
	may2025      = map[int]int{14: 18, 15: 13, 16: 9, 17: 5}
	august2025   = map[int]int{14: 19, 15: 14, 16: 10, 17: 6}
	february2026 = map[int]int{14: 21, 15: 16, 16: 12, 17: 8, 18: 2}
	november2026 = map[int]int{14: 25, 15: 20, 16: 16, 17: 12, 18: 7}
)

var (
	// IncompleteSlot needs another slot that is being read. It spares a slot that is created with a snapshot.
	IncompleteSlot = Bug{
		What:  "a slot that you create with SQL can miss the first writes of a transaction that is open at the time",
		Loses: UnscannedRows | Messages,
		fixed: august2024,
	}

	// StalePublication lasts until the walsender exits. A lock on the table prevents it for ADD TABLE and SET TABLE.
	// For a change of the options or a new publication of the same name, a transaction on any table causes it.
	StalePublication = Bug{
		What:  "if you change the publication while a transaction is open, the stream can keep the old definition",
		Loses: UnscannedRows,
		fixed: may2025,
	}

	// InvalidationGrowth came with the fix of StalePublication. It recurs at each attempt to decode the same WAL.
	InvalidationGrowth = Bug{
		What:        "overlapping transactions with DDL, such as temporary tables, can delay the stream and exhaust the walsender's memory",
		HarmsServer: true,
		introduced:  may2025,
		fixed:       august2025,
	}

	// UseAfterFree makes PostgreSQL restart all sessions.
	UseAfterFree = Bug{What: "the walsender can use memory that it has freed, and crash", HarmsServer: true, fixed: november2026}
)

// The loss of a slot is reported, and its rows can be recovered from the table.
var all = []Bug{
	IncompleteSlot,
	{What: "a restart of the stream can move the slot back to removed WAL", Loses: Messages, fixed: november2024},
	StalePublication,
	InvalidationGrowth,
	{What: "after a crash, the slot can need WAL that a checkpoint has removed", Loses: Messages, fixed: august2025},
	{What: "a concurrent checkpoint can invalidate a new slot", Loses: Messages, fixed: february2026},
	{What: "DDL on the outbox or its publication can affect the stream after a rollback to a savepoint", Loses: UnscannedRows, fixed: november2026},
	UseAfterFree,
}

// Affects reports whether a version has the bug.
func (b Bug) Affects(version int) bool {
	major := version / 10000
	minor := version % 10000
	return minor >= b.introduced[major] && minor < b.fixed[major]
}

// Of returns the bugs of a version.
func Of(version int) (bugs []Bug) {
	for _, b := range all {
		if b.Affects(version) {
			bugs = append(bugs, b)
		}
	}
	return bugs
}

// Name returns a version as in "PostgreSQL 16.8".
func Name(version int) string {
	return fmt.Sprintf("PostgreSQL %d.%d", version/10000, version%10000)
}

// UpgradeAdvice names the first minor release without any of the bugs, because the first with one fix can have another bug.
func UpgradeAdvice(version int) string {
	major := version / 10000
	minor := 0
	for _, b := range all {
		minor = max(minor, b.fixed[major])
	}
	return "upgrade to " + Name(major*10000+minor) + " or later"
}
