// Package state owns walrelay_state, in which a relay keeps what must outlive its process. Users may not rely on this package.
//
// Each kind of record has one file with its type, its format and a store that holds its statements; habit.go is a
// short example. A store has no state of its own. Its Queue method, if it has one, is Read in a postgres.Batch.
// Table is for walrelay_state as a whole, and Successor checks a relay against what the last leader has stored.
package state

import "walrelay/postgres/state/shardrow"

// rowKind is a value of walrelay_state.shard, which is unrelated to RELAY_SHARDS. It determines what
// the snapshot column holds. Releases share these rows, so neither values nor formats may change.
// Store new facts in a column or table of their own. docs/development/state.md lists the kinds.
type rowKind int32

// Row 0 is shared by PhaseStore and PauseStore.
const (
	progressRow    rowKind = -1            // ProgressStore; PhaseStore counts the Moves in the lower rows
	recordRow      rowKind = 65536         // SlotStore
	gapRow         rowKind = 65537         // GapStore
	publicationRow rowKind = 65538         // PublicationStore
	shardingRow    rowKind = shardrow.Kind // ShardingStore
	settingsRow    rowKind = 65793         // SettingsStore and LastLeaderStore
	messagesRow    rowKind = 65794         // MessagesStore
	ignoredRow     rowKind = 66048         // IgnoredStore
	trialRow       rowKind = 66304         // TrialStore
	habitRow       rowKind = 66560         // HabitStore
	firstSpareRow  rowKind = 69632         // SlotStore, up to lastSpareRow
	lastSpareRow   rowKind = 73728
	firstPolledRow rowKind = 81920 // PolledStore, up to lastPolledRow
	lastPolledRow  rowKind = 82175
	snapshotRow    rowKind = 131072 // SnapshotStore, with all higher rows
)
