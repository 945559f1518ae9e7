package docs

import (
	"path"
	"regexp"
	"strings"
	"testing"
)

// releasedPaths lists the pages and anchors that released binaries, alert rules and chart notes print or store.
// Before you move a page or rename a heading that a release cites, add it here.
var releasedPaths = map[string][]string{
	"docs/advanced/without-marks.md": {"leaving-keep", "recovery-with-keep", "returning-to-keep"},

	"docs/from-debezium.md": nil,
	"docs/kubernetes.md":    nil,
	"docs/messages.md":      {"rollback"},
	"docs/modes.md":         {"leaving-keep", "recovery-with-keep"},
	"docs/outbox-table.md":  {"child-tables", "hot-updates"},
	"docs/production.md":    nil,
	"docs/recovery.md":      {"recovery-with-keep"},
	"docs/runbook.md": {
		"outboxeventswait", "outboxlaghigh", "outboxslotlagging", "outboxslotfillsdisk", "outboxwalgap", "outboxeventssetaside",
		"outboxeventspaused", "outboxrecordswaitfortopic", "outboxtopicunavailable", "outboxnobodyleads", "outboxreplicalost",
		"outboxpipelinefailed", "outboxtabledropped", "outboxkafkalostrecords", "outboxtopicatrisk", "outboxfallbacktopolling",
		"outboxpauseforgotten", "outboxretentionfails", "outboxpartitionsrunout", "outboxpendinghigh", "outboxpublisherrors", "outboxtickslow",
	},
}

// storedPath is part of a value in walrelay_state that all releases must write alike, so it cannot follow its page.
const storedPath = "docs/messages.md#rollback"

var pageReference = regexp.MustCompile(`(docs/[\w/-]+|UPGRADING[\w-]*)\.md(#[\w-]+)?`)

// isPointer reports whether a file only leads to the new place of a page. The manual itself is in the folders of docs/.
func isPointer(file string) bool {
	return path.Dir(file) == "docs" && path.Ext(file) == ".md" && file != "docs/README.md"
}

func TestReleasedPathsLeadSomewhere(t *testing.T) {
	for page, cited := range releasedPaths {
		found := anchors(read(t, page))
		for _, anchor := range cited {
			if !found[anchor] {
				t.Errorf("a release refers to %s#%s, but the page has no such heading", page, anchor)
			}
		}
	}
	for _, page := range pages(t) {
		if !isPointer(page) {
			continue
		}
		if _, released := releasedPaths[page]; !released {
			t.Errorf("no release refers to %s: move it to a folder of docs/", page)
		}
		for _, section := range heading.Split(read(t, page), -1)[1:] {
			if len(links(section)) != 1 {
				t.Errorf("%s: the section %q must have one link, to its new place", page, section)
			}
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
