package pgbugs

import "testing"

func TestBugsByVersion(t *testing.T) {
	for version, want := range map[int]int{
		0: 0, 140020: 3, 140021: 2, 140024: 2, 140025: 0, 150007: 7, 150008: 6, 150013: 5, 150016: 2, 150020: 0, 160015: 2, 160016: 0,
		170001: 6, 170005: 5, 170011: 2, 170012: 0, 180000: 3, 180006: 2, 180007: 0, 190000: 0,
	} {
		if got := Of(version); len(got) != want {
			t.Errorf("version %d: got %v, want %d bugs", version, got, want)
		}
	}
}

func TestFirstAndLastAffectedReleases(t *testing.T) {
	for _, c := range []struct {
		bug              Bug
		affected, spared []int
	}{
		{IncompleteSlot, []int{140012, 150007, 160003}, []int{140013, 150008, 160004, 170000}},
		{StalePublication, []int{140017, 150012, 160008, 170004}, []int{140018, 150013, 160009, 170005, 180000}},
		{InvalidationGrowth, []int{140018, 150013, 160009, 170005}, []int{140017, 140019, 150012, 150014, 160008, 160010, 170004, 170006, 180000}},
	} {
		for _, version := range c.affected {
			if !c.bug.Affects(version) {
				t.Errorf("%d lacks the bug: %s", version, c.bug.What)
			}
		}
		for _, version := range c.spared {
			if c.bug.Affects(version) {
				t.Errorf("%d has the bug: %s", version, c.bug.What)
			}
		}
	}
}

func TestAdvisedReleaseHasNoKnownBug(t *testing.T) {
	if got, want := UpgradeAdvice(160008), "upgrade to PostgreSQL 16.16 or later"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
