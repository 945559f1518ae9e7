package docs

import (
	"path"
	"regexp"
	"strings"
	"testing"
)

// storedPath is part of a value in walrelay_state that all releases must write alike, so it cannot follow its page.
const storedPath = "docs/messages.md#rollback"

var pageReference = regexp.MustCompile(`(docs/[\w/-]+|UPGRADING)\.md(#[\w-]+)?`)

// isPointer reports whether a file only leads to the new place of a page. The manual itself is in the folders of docs/.
func isPointer(file string) bool {
	return path.Dir(file) == "docs" && path.Ext(file) == ".md" && file != "docs/README.md"
}

// A release's messages refer to its own manual, so a page that moves leaves nothing behind.
func TestOnlyTheStoredPathHasAPointer(t *testing.T) {
	for _, page := range pages(t) {
		if isPointer(page) && !strings.HasPrefix(storedPath, page+"#") {
			t.Errorf("no stored value refers to %s: move it to a folder of docs/", page)
		}
	}
}

func TestTheProgramRefersToExistingPages(t *testing.T) {
	texts := map[string]string{"a message": programTexts(t)}
	for _, file := range files(t, "Makefile", "packaging/*.*", "deploy/*/*.*", "deploy/helm/walrelay/*.*", "deploy/helm/walrelay/templates/*") {
		texts[file] = read(t, file)
	}

	for source, text := range texts {
		for _, reference := range pageReference.FindAllString(text, -1) {
			page, anchor, _ := strings.Cut(reference, "#")
			if found := anchors(read(t, page)); anchor != "" && !found[anchor] {
				t.Errorf("%s refers to %s, but the page has no such heading", source, reference)
			}
			if isPointer(page) && reference != storedPath {
				t.Errorf("%s refers to %s, which has moved", source, reference)
			}
		}
	}
}

// The errors of e21094a4 for a dropped column send the operator to this heading, to learn how to avoid resending all rows.
func TestTheHeadingThatAReleaseCitesExists(t *testing.T) {
	const page, anchor = "docs/migrate/preparing-for-mark.md", "a-dropped-column"
	if !anchors(read(t, page))[anchor] {
		t.Errorf("%s lacks the heading %s", page, anchor)
	}
}
