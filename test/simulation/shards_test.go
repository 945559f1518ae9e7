package simulation

import "testing"

// Generated scenarios violate no guarantee if the table has two to four shards, which share the
// dead-letter table and the topics.
func TestShardedScenarios(t *testing.T) { runGenerated(t, themedRuns(), t.Name()) }
