package simulation

import "testing"

// Generated scenarios violate no guarantee if their transactions mix rows and logical messages.
func TestMessageScenarios(t *testing.T) { runGenerated(t, themedRuns(), t.Name()) }
