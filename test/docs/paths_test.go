package docs

import (
	"regexp"
	"strings"
	"testing"
)

var pageReference = regexp.MustCompile(`(docs/[\w/-]+|CHANGELOG|UPGRADING)\.md(#[\w-]+)?`)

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
		}
	}
}
