package frameworks

import (
	"io/fs"
	"os"
	"regexp"
	"strings"
	"testing"
	"text/template"
)

const saveSQL = "walrelay migrate print --all > outbox.sql\nwalrelay migrate inbox > inbox.sql\n"

var (
	codeBlock   = regexp.MustCompile("(?ms)^```\\w+\n(.*?)^```$")
	nextSection = regexp.MustCompile("\n##? ")
	codeSpan    = regexp.MustCompile("`([^`]+)`")
)

func read(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// recipe is the section of the page for one stack.
type recipe struct {
	prose  string
	blocks []string
}

func readRecipe(t *testing.T, heading string) recipe {
	t.Helper()
	pages := read(t, "../../docs/events/frameworks.md") + read(t, "../../docs/events/go.md")
	_, section, found := strings.Cut(pages, "\n## "+heading+"\n")
	if !found {
		t.Fatalf("no page has the section %q", heading)
	}

	section = nextSection.Split(section, 2)[0]
	r := recipe{prose: codeBlock.ReplaceAllString(section, "")}
	for _, m := range codeBlock.FindAllStringSubmatch(section, -1) {
		r.blocks = append(r.blocks, m[1])
	}
	if len(r.blocks) == 0 {
		r.blocks = []string{saveSQL}
	}
	return r
}

func (r recipe) span(t *testing.T, prefix string) string {
	t.Helper()
	for _, m := range codeSpan.FindAllStringSubmatch(r.prose, -1) {
		if strings.HasPrefix(m[1], prefix) {
			return m[1]
		}
	}
	t.Fatalf("the page has no code span that starts with %q", prefix)
	return ""
}

// render returns the files of a project in testdata, by path. It fails the test if they omit a block of the recipe.
func (r recipe) render(t *testing.T, project string) map[string]string {
	t.Helper()
	used := map[int]bool{1: true}
	functions := template.FuncMap{
		"code": func(n int) string { used[n] = true; return r.blocks[n-1] },
		"span": func(prefix string) string { return r.span(t, prefix) },
	}

	files := map[string]string{}
	root := "testdata/" + project
	err := fs.WalkDir(os.DirFS(root), ".", func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if d.IsDir() {
			return nil
		}

		file, err := template.New(path).Funcs(functions).Parse(read(t, root+"/"+path))
		if err != nil {
			return err
		}
		var text strings.Builder
		err = file.Execute(&text, nil)
		files[strings.TrimSuffix(path, ".in")] = text.String() // the suffix hides a template from gofmt
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	if len(used) != len(r.blocks) {
		t.Fatalf("%s uses %d of the page's %d code blocks", root, len(used), len(r.blocks))
	}
	return files
}

// consumerGrant returns the manual's grant for a consumer, up to the name of the role.
func consumerGrant(t *testing.T) string {
	t.Helper()
	grant := regexp.MustCompile(`(grant execute on function\s+inbox_claim[^;]*\sto) billing;`).FindStringSubmatch(read(t, "../../docs/events/consumers.md"))
	if grant == nil {
		t.Fatal("consumers.md has no grant for a consumer")
	}
	return grant[1]
}

// CI does not run the recipes, but it notices if the manual no longer fits their projects.
func TestProjectsFitTheManual(t *testing.T) {
	consumerGrant(t)
	sinkProperties(t)
	for _, s := range []stack{springBoot, django, sqlAlchemy, rails, gorm, pgxGoose, golangMigrate, liquibase, knex, prisma} {
		readRecipe(t, s.heading).render(t, s.project)
	}
}
