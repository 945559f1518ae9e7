// Package docs checks the README and docs/ for dead links, and their commands, output and quoted messages
// against the program.
package docs

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"unicode"
)

// root is the repository root.
const root = "../.."

// The limits count words, because a limit on lines rewards merged sentences.
const (
	readmeWords = 1_400
	pageWords   = 3_200
	userWords   = 55_000
	manualWords = 80_000
)

// long lists the pages that have no length limit: the generated references, and the changelog, which grows with each version.
var long = []string{"docs/reference/configuration.md", metricsPage, "CHANGELOG.md"}

// pages are the Markdown files in the root, examples/ and docs/, as paths from the root.
func pages(t *testing.T) []string {
	t.Helper()
	return files(t, "*.md", "examples/*.md", "docs/*.md", "docs/*/*.md")
}

// files returns the paths from the root that match the patterns, each of which must match some file.
func files(t *testing.T, patterns ...string) []string {
	t.Helper()
	var all []string
	for _, pattern := range patterns {
		found, err := fs.Glob(os.DirFS(root), pattern)
		if err != nil || len(found) == 0 {
			t.Fatalf("no file matches %s: %v", pattern, err)
		}
		all = append(all, found...)
	}
	return all
}

func read(t *testing.T, page string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(root, page))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func TestPagesAreShort(t *testing.T) {
	for _, page := range pages(t) {
		words := len(strings.Fields(read(t, page)))
		switch {
		case page == "README.md" && words > readmeWords:
			t.Errorf("README.md has %d words, %d at most: move something to a page of docs/", words, readmeWords)
		case words > pageWords && !slices.Contains(long, page):
			t.Errorf("%s has %d words, %d at most: it is about more than one topic", page, words, pageWords)
		}
	}
}

// A limit for each page alone only causes pages to be split. The total is that of wc -w in a UTF-8 locale.
// It omits the reference of the metrics, which has to list them all.
func TestTheManualIsShort(t *testing.T) {
	words := 0
	for _, page := range files(t, "*.md", "docs/*.md", "docs/*/*.md") {
		if page != metricsPage {
			words += len(strings.Fields(read(t, page)))
		}
	}

	if words > manualWords {
		t.Errorf("the Markdown files of the root and docs/ have %d words, %d at most: leave something out, as CONTRIBUTING.md describes", words, manualWords)
	}
}

// The pages for users omit those for contributors and the generated references.
func TestThePagesForUsersAreShort(t *testing.T) {
	words := 0
	for _, page := range files(t, "README.md", "SECURITY.md", "UPGRADING.md", "docs/*.md", "docs/*/*.md") {
		if !strings.HasPrefix(page, "docs/development/") && !slices.Contains(long, page) {
			words += len(strings.Fields(read(t, page)))
		}
	}

	if words > userWords {
		t.Errorf("the pages for users have %d words, %d at most: leave something out, as CONTRIBUTING.md describes", words, userWords)
	}
}

var (
	fenced  = regexp.MustCompile("(?ms)^ *```.*?^ *```$")
	code    = regexp.MustCompile("`[^`\n]*`")
	link    = regexp.MustCompile(`\]\(([^)\s]+)\)`)
	heading = regexp.MustCompile(`(?m)^#{1,6} +(.*)$`)
	target  = regexp.MustCompile(`\[([^\]]*)\]\([^)]*\)`)
)

// links returns a page's relative link targets.
func links(text string) []string {
	var found []string
	for _, m := range link.FindAllStringSubmatch(code.ReplaceAllString(fenced.ReplaceAllString(text, ""), "`"), -1) {
		if !strings.Contains(m[1], "://") {
			found = append(found, m[1])
		}
	}
	return found
}

// anchors returns the anchors that GitHub derives from headings: lower case, no punctuation,
// hyphens for spaces, and a numeric suffix for duplicates.
func anchors(text string) map[string]bool {
	seen := map[string]bool{}
	times := map[string]int{}
	for _, m := range heading.FindAllStringSubmatch(fenced.ReplaceAllString(text, ""), -1) {
		anchor := strings.Map(func(r rune) rune {
			switch {
			case r == ' ':
				return '-'
			case r == '-', r == '_', unicode.IsLetter(r), unicode.IsDigit(r):
				return unicode.ToLower(r)
			}
			return -1
		}, target.ReplaceAllString(strings.TrimSpace(m[1]), "$1"))
		if n := times[anchor]; n > 0 {
			seen[anchor+"-"+strconv.Itoa(n)] = true
		}
		times[anchor]++
		seen[anchor] = true
	}
	return seen
}

func TestNoLinkIsDead(t *testing.T) {
	for _, page := range pages(t) {
		for _, to := range links(read(t, page)) {
			file, anchor, _ := strings.Cut(to, "#")
			path := page
			if file != "" {
				path = filepath.Join(filepath.Dir(page), file)
			}
			if _, err := os.Stat(filepath.Join(root, path)); err != nil {
				t.Errorf("%s: the link to %s is dead: %v", page, to, err)
			} else if anchor != "" && !anchors(read(t, path))[anchor] {
				t.Errorf("%s: the link to %s is dead: %s has no such heading", page, to, path)
			}
		}
	}
}

func TestTheIndexLinksEveryPage(t *testing.T) {
	const index = "docs/README.md"
	linked := links(read(t, index))
	for _, page := range files(t, "docs/*/*.md") {
		if !slices.Contains(linked, strings.TrimPrefix(page, "docs/")) {
			t.Errorf("%s has no link to %s", index, page)
		}
	}
}
