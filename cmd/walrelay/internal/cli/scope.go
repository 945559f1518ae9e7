package cli

import "github.com/spf13/cobra"

// Scope is what a command acts on if --pipeline does not narrow it. Each command declares its scope in its
// Annotations, or has that of its parent.
type Scope string

const (
	NoPipeline     Scope = "no pipeline"     // it reads none of the relay's settings
	RunningRelay   Scope = "running relay"   // through HTTP, so it also works without the settings
	AllPipelines   Scope = "all pipelines"   // and all their tables
	WholeDatabase  Scope = "whole database"  // it looks for tables itself
	EachTable      Scope = "each table"      // of one pipeline; see migrate.ForEachTable
	AllTables      Scope = "all tables"      // of one pipeline; see ActsOnFleet
	OneTable       Scope = "one table"       // it changes or publishes events, or drops a slot, so the table must be named
	ShardableTable Scope = "shardable table" // one that does not come from OUTBOX_TABLES
)

// The keys of the annotations.
const (
	ScopeKey  = "scope"
	onlyIfKey = "scope only if" // names a boolean flag, without which the scope is OneTable
	unlessKey = "scope unless"  // names a flag with which the scope is OneTable
)

// ActsOn returns the annotations of a command with scope s.
func ActsOn(s Scope) map[string]string { return map[string]string{ScopeKey: string(s)} }

// ActsOnAllTablesIf declares the scope AllTables if a boolean flag is set, and otherwise OneTable.
func ActsOnAllTablesIf(flag string) map[string]string {
	return map[string]string{ScopeKey: string(AllTables), onlyIfKey: flag}
}

// ActsOnAllTablesUnless declares the scope OneTable if a flag is given, and otherwise AllTables.
func ActsOnAllTablesUnless(flag string) map[string]string {
	return map[string]string{ScopeKey: string(AllTables), unlessKey: flag}
}

// ScopeOf returns the scope of a command whose flags are parsed.
func ScopeOf(cmd *cobra.Command) Scope {
	if flag := cmd.Flag(cmd.Annotations[onlyIfKey]); flag != nil && flag.Value.String() != "true" {
		return OneTable
	}

	if cmd.Flags().Changed(cmd.Annotations[unlessKey]) {
		return OneTable
	}

	for ; cmd != nil; cmd = cmd.Parent() {
		if s, declared := cmd.Annotations[ScopeKey]; declared {
			return Scope(s)
		}
	}

	return NoPipeline // cobra's own commands
}

// SpansPipelines reports whether the command applies the selection itself, and so needs none.
func (s Scope) SpansPipelines() bool { return s == RunningRelay || s == AllPipelines }
