package docs

import (
	"regexp"
	"slices"
	"strings"
	"testing"
)

var advancedSetup = regexp.MustCompile("(?i)[=`]keep\\b|without\\s+marks|logical\\s+message|\\b(re)?shard|tenant|OUTBOX_TABLES|RELAY_SHARDS")

// Only the paragraph with a page's one link to docs/advanced may name the setups that are described there.
func TestOrdinaryPagesDescribeTheDefaultSetup(t *testing.T) {
	for _, page := range files(t, "docs/guide/*.md", "docs/concepts/*.md", "docs/operate/*.md") {
		found := 0
		for paragraph := range strings.SplitSeq(fenced.ReplaceAllString(read(t, page), ""), "\n\n") {
			advanced := slices.DeleteFunc(links(paragraph), func(to string) bool { return !strings.Contains(to, "advanced/") })
			found += len(advanced)
			if name := advancedSetup.FindString(paragraph); name != "" && len(advanced) == 0 {
				t.Errorf("%s mentions %q: move this exception to docs/advanced:\n%s", page, name, paragraph)
			}
		}

		if found > 1 {
			t.Errorf("%s has %d links to docs/advanced, 1 at most", page, found)
		}
	}
}

var deadLetterSynonym = regexp.MustCompile(`(?i)\b(poison|parked|aside)\b`)

// Names in code keep their words. The reference of the metrics explains them.
func TestTheManualHasOneWordForDeadLetters(t *testing.T) {
	for _, page := range files(t, "README.md", "docs/*.md", "docs/*/*.md") {
		if page == metricsPage || strings.HasPrefix(page, "docs/development/") {
			continue
		}

		prose := code.ReplaceAllString(fenced.ReplaceAllString(read(t, page), ""), "")
		if word := deadLetterSynonym.FindString(prose); word != "" {
			t.Errorf(`%s has %q: write "dead letter" or "blocked", or "failed event" for a consumer`, page, word)
		}
	}
}
